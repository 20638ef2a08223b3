// Package acl authorizes requests with the semantics of Kafka's StandardAuthorizer, except that ACLs
// which a mirror has copied have limited power. [Authorizer] reads ACLs from the metadata image and
// caches an index until they change. Start with [Authorizer.Allowed].
package acl
