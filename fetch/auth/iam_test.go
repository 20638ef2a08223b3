package auth

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl/aws"
)

// mskProperties returns the client.properties from Amazon MSK's documentation.
func mskProperties(options string) map[string]string {
	return map[string]string{
		"security.protocol": "SASL_SSL", "sasl.mechanism": "AWS_MSK_IAM",
		"sasl.jaas.config":                   "software.amazon.msk.auth.iam.IAMLoginModule required " + options + ";",
		"sasl.client.callback.handler.class": "software.amazon.msk.auth.iam.IAMClientCallbackHandler",
	}
}

func TestIAMSignsWithTheChosenIdentity(t *testing.T) {
	var assumed atomic.Int32
	tokenService := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assumed.Add(1)
		key := strings.Join([]string{
			r.FormValue("RoleArn"), r.FormValue("RoleSessionName"), r.FormValue("ExternalId"),
		}, "+")
		_, _ = fmt.Fprintf(
			w,
			`<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>hidden</SecretAccessKey>
			<SessionToken>token</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>`,
			url.PathEscape(key),
		)
	}))
	defer tokenService.Close()
	file := filepath.Join(t.TempDir(), "credentials")
	for key, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": "ENVIRONMENT", "AWS_SECRET_ACCESS_KEY": "hidden", "AWS_PROFILE": "",
		"AWS_SHARED_CREDENTIALS_FILE": file,
		"AWS_CONFIG_FILE":             file + ".missing", "AWS_ENDPOINT_URL_STS": tokenService.URL,
		"AWS_EC2_METADATA_DISABLED": "true",
	} {
		t.Setenv(key, value)
	}
	parse := func(options string) Config {
		c, err := Parse(mskProperties(options))
		require.NoError(t, err)
		opts, err := c.ClientOptions()
		require.NoError(t, err)
		require.Len(t, opts, 1)
		return c
	}
	signer := func(c Config) (string, error) {
		_, payload, err := aws.ManagedStreamingIAM(c.iam.newSessionAuth).Authenticate(t.Context(),
			"b-1.demo.c2.kafka.eu-west-1.amazonaws.com:9098")
		if err != nil {
			return "", err
		}
		require.NotContains(t, string(payload), "hidden")
		var fields map[string]string
		require.NoError(t, json.Unmarshal(payload, &fields))
		key, scope, _ := strings.Cut(fields["x-amz-credential"], "/")
		require.Contains(t, scope, "/eu-west-1/kafka-cluster/")
		return key, nil
	}

	profile := parse(`awsProfileName="dr"`)
	_, err := signer(profile)
	require.ErrorContains(t, err, "dr")
	require.True(t, IsFailure(err))
	require.NotEmpty(t, Advice(err))
	require.NoError(t,
		os.WriteFile(file, []byte("[dr]\naws_access_key_id=PROFILE\naws_secret_access_key=hidden\n"), 0o600))

	for want, c := range map[string]Config{
		"ENVIRONMENT": parse(""), "PROFILE": profile,
		"role+kagami+id": parse(`awsRoleArn="role" awsRoleExternalId="id"`),
	} {
		for range 2 {
			key, err := signer(c)
			require.NoError(t, err)
			require.Equal(t, want, key)
		}
	}
	require.EqualValues(t, 1, assumed.Load(), "sessions share temporary credentials")

	_, err = Parse(mskProperties(`awsRoleSecretAccessKey="hidden"`))
	require.ErrorContains(t, err, "unsupported option")
	require.NotContains(t, err.Error(), "hidden")
}
