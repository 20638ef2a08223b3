package diff

import "github.com/twmb/franz-go/pkg/kmsg"

// securitySteps covers the ACL, SCRAM, SASL and delegation token APIs.
func securitySteps() []step {
	made := func(name string, kind kmsg.ACLResourceType) step {
		return step{name: name, req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrCreateACLsRequest()
			req.Creations = []kmsg.CreateACLsRequestCreation{{
				ResourceType: kind, ResourcePatternType: 3, ResourceName: "x", Principal: "User:nobody", Host: "*",
				Operation: 2, PermissionType: 3,
			}}
			return req
		})}
	}
	return []step{
		{name: "all ACLs", req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrDescribeACLsRequest()
			req.ResourceType = 1
			req.ResourcePatternType = 1
			req.Operation = 1
			req.PermissionType = 1
			return req
		})},
		made("ACL for a topic", 2), made("ACL for a group", 3), made("ACL for a transactional id", 5),
		{name: "delete ACLs", req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrDeleteACLsRequest()
			req.Filters = []kmsg.DeleteACLsRequestFilter{
				{ResourceType: 1, ResourcePatternType: 1, Operation: 1, PermissionType: 1},
				{ResourceType: 2, ResourcePatternType: 1, Operation: 1, PermissionType: 1},
			}
			return req
		})},
		{name: "all SCRAM users", req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrDescribeUserSCRAMCredentialsRequest()
			// Send an empty list, because with a null list Kafka fails while it builds its
			// authorization error.
			req.Users = []kmsg.DescribeUserSCRAMCredentialsRequestUser{}
			return req
		})},
		{name: "a SCRAM user", req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrDescribeUserSCRAMCredentialsRequest()
			req.Users = []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: "u"}}
			return req
		})},
		{name: "a new SCRAM user", req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrAlterUserSCRAMCredentialsRequest()
			req.Upsertions = []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{
				Name: "u", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32),
			}}
			return req
		})},
		{name: "delete a SCRAM user", req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrAlterUserSCRAMCredentialsRequest()
			req.Deletions = []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "u", Mechanism: 1}}
			return req
		})},
		{name: "unexpected SASL handshake", req: fixedRequest(func() kmsg.Request {
			req := kmsg.NewPtrSASLHandshakeRequest()
			req.Mechanism = "PLAIN"
			return req
		})},
		{
			name: "unexpected SASL token",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrSASLAuthenticateRequest() }),
		},
		{
			name: "a delegation token",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrCreateDelegationTokenRequest() }),
		},
		{
			name: "a delegation token renewed",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrRenewDelegationTokenRequest() }),
		},
		{
			name: "a delegation token ended",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrExpireDelegationTokenRequest() }),
		},
		{
			name: "delegation tokens",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrDescribeDelegationTokenRequest() }),
		},
	}
}
