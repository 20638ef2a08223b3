package guest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch/target"
)

func TestOnlyAKnownSettingRulesOutAllowEveryone(t *testing.T) {
	const standard = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer "
	for configs, want := range map[string]bool{
		standard: false,
		standard + "allow.everyone.if.no.acl.found=false":            false,
		standard + "allow.everyone.if.no.acl.found=true":             true,
		standard + "allow.everyone.if.no.acl.found=" + target.Hidden: true,
		"authorizer.class.name=com.example.Authorizer":               true,
	} {
		parsed := map[string]string{}
		for pair := range strings.FieldsSeq(configs) {
			key, value, _ := strings.Cut(pair, "=")
			parsed[key] = value
		}
		require.Equal(t, want, mayAllowEveryone(parsed), configs)
	}
}
