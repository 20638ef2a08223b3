package roles

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestOnlyTheGrantsOfApplicationsCount(t *testing.T) {
	on := func(kind messages.ACLResourceType, name string, op messages.ACLOperation) Role {
		return Role{{Type: kind, Name: name, Required: ops(op)}}
	}
	reader := on(messages.ACLTopic, "t", messages.ACLRead)
	consumer := slices.Concat(reader, on(messages.ACLGroup, "g", messages.ACLRead))
	producer := on(messages.ACLTopic, "t", messages.ACLWrite)
	clientOfAll := slices.Concat(on(messages.ACLTopic, "*", messages.ACLWrite),
		on(messages.ACLGroup, "*", messages.ACLRead), on(messages.ACLTransactionalID, "*", messages.ACLWrite))
	everything := slices.Concat(on(messages.ACLTopic, "*", messages.ACLAll),
		on(messages.ACLGroup, "*", messages.ACLAll), on(messages.ACLTransactionalID, "*", messages.ACLAll))
	onCluster := func(op messages.ACLOperation) Role { return on(messages.ACLCluster, messages.ACLClusterName, op) }
	onMirror := func(op messages.ACLOperation) Role { return on(messages.ACLClusterMirror, "dr", op) }

	for name, tc := range map[string]struct{ ignored, counted Role }{
		"oncall":                        {ignored: OnCall()},
		"mirror":                        {ignored: Mirror()},
		"guest":                         {ignored: Guest()},
		"all roles":                     {ignored: slices.Concat(OnCall(), Mirror(), Guest())},
		"administrator":                 {ignored: slices.Concat(onCluster(messages.ACLAll), everything)},
		"administrator of a mirror":     {ignored: slices.Concat(onMirror(messages.ACLAlter), everything)},
		"drill":                         {ignored: slices.Concat(onMirror(messages.ACLDescribe), reader)},
		"reader without a group":        {counted: reader},
		"application with everything":   {counted: everything},
		"idempotent application":        {onCluster(messages.ACLIdempotentWrite), everything},
		"consumer that describes":       {onCluster(messages.ACLDescribe), consumer},
		"oncall that consumes":          {OnCall(), consumer},
		"oncall that produces":          {OnCall(), producer},
		"administrator that is the app": {onCluster(messages.ACLAlter), clientOfAll},
	} {
		t.Run(name, func(t *testing.T) {
			others := consumer.ACLs("User:other")
			want := slices.Concat(tc.counted.ACLs("User:u"), others)
			require.Equal(t, want, ApplicationGrants(slices.Concat(tc.ignored.ACLs("User:u"), want)))
		})
	}
	require.Equal(t, Role{Records}.ACLs("User:*"), ApplicationGrants(Mirror().ACLs("User:*")))
}
