package mirror

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/fsm/protection"
)

// loginTimeout limits the test of a new connection.
const loginTimeout = 5 * time.Second

// loginTest opens a new connection to the source. Established connections outlive a changed password or an expired
// certificate, so mirroring would otherwise look healthy until a restart.
type loginTest struct {
	Config
	handle *mirrorHandle
	source fetch.SourceConfig
}

// repeat runs the test once per refresh interval, until ctx ends.
func (l *loginTest) repeat(ctx context.Context) {
	for l.Clock.Sleep(ctx, max(l.Settings().Refresh, loginTimeout)) == nil {
		l.run(ctx)
	}
}

// run replaces the finding, unless the result says nothing about the login. It does nothing on a node that is not the
// coordinator.
func (l *loginTest) run(ctx context.Context) {
	view := l.handle.view.Load()
	if l.source.Source.Auth.Protocol == "PLAINTEXT" || view == nil || !l.Host.Coordinates(l.source.Mirror) {
		return
	}
	const confirmations = 2 // a token endpoint or a broker that is starting may fail once
	failures := 0
	for _, b := range slices.Concat(view.Brokers, view.Brokers) {
		err := l.connect(ctx, b.Address())
		if fetch.IsLoginFailure(err) {
			failures++
		}
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			l.handle.shared.Findings.Set(string(protection.KindLoginFails))
			return
		case failures == confirmations:
			l.handle.shared.Findings.Set(string(protection.KindLoginFails), protection.Finding{
				Kind: protection.KindLoginFails, Risk: true,
				Text: fmt.Sprintf("new connections to the source fail, so mirroring stops when the present ones "+
					"close: %.500v", err),
			})
			return
		}
	}
}

func (l *loginTest) connect(ctx context.Context, address string) error {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	config := l.source
	config.Source.Bootstrap = []string{address}
	config.Role = "login"
	config.Log = zap.NewNop()
	config.Seeds = nil
	client, err := fetch.NewSource(ctx, config)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()
	_, err = client.Probe(ctx)
	return err
}
