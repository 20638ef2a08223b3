package auth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	awssasl "github.com/twmb/franz-go/pkg/sasl/aws"
)

// iamHandler is the callback class in Amazon MSK's client.properties. It is accepted because this
// package implements the same behavior.
const iamHandler = "software.amazon.msk.auth.iam.IAMClientCallbackHandler"

const (
	// iamTimeout limits the wait for credentials, which may come from a metadata service or from STS.
	iamTimeout = 10 * time.Second
	// iamRenewEarly is how long before their expiry temporary credentials are replaced. MSK ends a
	// session when its credentials expire, so reauthenticating with the same ones would not extend it.
	iamRenewEarly = 5 * time.Minute
)

var errNoAWSCredentials = errors.New("get AWS credentials")

// iamCredentials supplies AWS credentials from the SDK's default chain: the environment, the shared
// files, a web identity token, or the role of the container or instance.
type iamCredentials struct {
	profile, role, session, externalID, stsRegion string

	mu       sync.Mutex
	provider aws.CredentialsProvider // caches credentials; nil before the first session and after a failure
}

// parseIAM reads the options of IAMLoginModule (https://github.com/aws/aws-msk-iam-auth). It rejects
// unknown ones, because ignoring them could authenticate as another identity.
func (c *Config) parseIAM(options map[string]string) (errs []error) {
	c.iam = &iamCredentials{}
	known := map[string]*string{
		"awsProfileName": &c.iam.profile, "awsRoleArn": &c.iam.role, "awsRoleSessionName": &c.iam.session,
		"awsRoleExternalId": &c.iam.externalID, "awsStsRegion": &c.iam.stsRegion,
		"awsDebugCreds": new(""), "awsMaxRetries": new(""), "awsMaxBackOffTimeMs": new(""), // accepted without effect
	}
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if field := known[name]; field != nil {
			*field = options[name]
		} else if len(errs) == 0 { // the error omits the name, which could be a misplaced secret
			errs = append(errs, invalidConfigError(keyJAAS,
				"has an unsupported option; AWS_MSK_IAM accepts awsProfileName, awsRoleArn, awsRoleSessionName, "+
					"awsRoleExternalId and awsStsRegion"))
		}
	}
	c.User = cmp.Or(c.iam.role, c.iam.profile)
	return errs
}

// newSessionAuth returns the credentials for a single SASL session.
func (i *iamCredentials) newSessionAuth(ctx context.Context) (awssasl.Auth, error) {
	ctx, cancel := context.WithTimeout(ctx, iamTimeout)
	defer cancel()
	provider, err := i.loadProvider(ctx)
	var found aws.Credentials
	if err == nil {
		found, err = provider.Retrieve(ctx)
	}
	if err != nil {
		// The SDK chooses a provider once. Choose again, so that a corrected file needs no restart.
		i.mu.Lock()
		defer i.mu.Unlock()
		i.provider = nil
		return awssasl.Auth{}, fmt.Errorf("%w: %w", errNoAWSCredentials, err)
	}
	return awssasl.Auth{
		AccessKey:    found.AccessKeyID,
		SecretKey:    found.SecretAccessKey,
		SessionToken: found.SessionToken,
	}, nil
}

func (i *iamCredentials) loadProvider(ctx context.Context) (aws.CredentialsProvider, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.provider != nil {
		return i.provider, nil
	}
	// The SDK would make up a new session name for each renewal, and MSK rejects a reauthentication
	// under another name.
	session := cmp.Or(i.session, "kagami")
	renewEarly := func(o *aws.CredentialsCacheOptions) { o.ExpiryWindow = iamRenewEarly }
	cfg, err := awsconfig.LoadDefaultConfig(ctx, awsconfig.WithSharedConfigProfile(i.profile),
		awsconfig.WithRegion(i.stsRegion),
		awsconfig.WithDefaultRegion("aws-global"), awsconfig.WithCredentialsCacheOptions(renewEarly),
		awsconfig.WithAssumeRoleCredentialOptions(func(o *stscreds.AssumeRoleOptions) {
			o.RoleSessionName = cmp.Or(o.RoleSessionName, session)
		}),
		awsconfig.WithWebIdentityRoleCredentialOptions(func(o *stscreds.WebIdentityRoleOptions) {
			o.RoleSessionName = cmp.Or(o.RoleSessionName, session)
		}))
	if err != nil {
		return nil, err
	}
	if i.role != "" {
		cfg.Credentials = aws.NewCredentialsCache(stscreds.NewAssumeRoleProvider(sts.NewFromConfig(cfg), i.role,
			func(o *stscreds.AssumeRoleOptions) {
				o.RoleSessionName = session
				if i.externalID != "" {
					o.ExternalID = &i.externalID
				}
			}), renewEarly)
	}
	i.provider = cfg.Credentials
	return i.provider, nil
}
