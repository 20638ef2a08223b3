// Package acl authorizes requests with the semantics of Kafka's StandardAuthorizer. [Authorizer]
// reads ACLs from the metadata image and caches an index until they change. Start with
// [Authorizer.Allowed].
package acl
