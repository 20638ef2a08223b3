package fetch

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"go.uber.org/zap"
)

// TryLogin authenticates on a new connection to the broker or controller at address, and closes it again. It needs no
// permission, and takes at most 5 s. The error passes [IsLoginFailure] if TLS or the authentication has failed.
func (c Config) TryLogin(ctx context.Context, address string) error {
	c.Gate = nil // the result must come from the address itself
	ctx, cancel := context.WithTimeout(ctx, greetingTimeout)
	defer cancel()
	if err := c.greet(ctx, address); err != nil {
		return err
	}
	if err := c.Auth.CheckToken(ctx); err != nil {
		return err
	}
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.Metadata.Int16(), -1) // a controller would log an error
	client, err := newClient(ctx, clientOptions{
		config: c, clientID: softwareName, seeds: []string{address}, timeout: greetingTimeout, log: zap.NewNop(),
	}, kgo.MaxVersions(versions))
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, client.Close) // the client ignores ctx while it connects
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = softwareName
	req.ClientSoftwareVersion = "1"
	_, err = req.RequestWith(ctx, client.SeedBrokers()[0])
	return err
}
