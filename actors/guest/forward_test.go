package guest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fetch/kraft"
	"kagami/internal/clock"
	"kagami/internal/config"
)

// aclView has one host.
type aclView struct {
	epoch       int64
	currentAt   time.Time
	addressACLs bool
}

func (*aclView) Status() (int64, error)       { return 0, nil }
func (v *aclView) CurrentAt(t time.Time) bool { return !v.currentAt.Before(t) }
func (v *aclView) HasAddressACLs() bool       { return v.addressACLs }

func (v *aclView) Brokers() map[int32]kraft.Broker {
	registration := kraft.Registration{BrokerID: 1, Epoch: v.epoch}
	return map[int32]kraft.Broker{1: {Registration: registration, Endpoints: []kraft.Endpoint{{}}}}
}

func TestGuestForwardsOnlyWhileAllAddressesAreKnownToBeAlike(t *testing.T) {
	service := &Service{Config: Config{Clock: clock.Wall{}}}
	now := service.Clock.Now()
	view := &aclView{epoch: 1, currentAt: now.Add(time.Hour)}
	b := service.NewBroker(BrokerConfig{View: view})
	read := func(authorizer string) func() {
		return func() {
			policy := Policy{Checked: map[int32]int64{1: view.epoch}}
			policy.addNode(map[string]string{config.AuthorizerClass: authorizer}, nil)
			b.NotePolicy(policy)
		}
	}
	for _, step := range []struct {
		name   string
		change func()
		want   bool
	}{
		{"nothing has been read", func() {}, false},
		{"no authorizer", read(""), true},
		{"a failed reading", func() { b.NotePolicy(Policy{}) }, true},
		{"the host has restarted", func() { view.epoch++ }, false},
		{"Kafka's authorizer", read(standardAuthorizer), true},
		{"an ACL for one address", func() { view.addressACLs = true }, false},
		{"the ACL is deleted", func() { view.addressACLs = false }, true},
		{"another authorizer", read("com.example.Rules"), false},
		{"Kafka's authorizer again", read(standardAuthorizer), true},
		{"the ACLs may be out of date", func() { view.currentAt = now.Add(-2 * aclAgeMax) }, false},
	} {
		step.change()
		require.Equal(t, step.want, b.MayForward(), step.name)
	}
}
