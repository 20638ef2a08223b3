package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"kagami/broker"
	"kagami/broker/acl"
	"kagami/broker/sasl"
	"kagami/internal/config"
	"kagami/messages"
)

// authorizer returns the ACL authorizer, or nil if authorization is disabled.
func (n *Node) authorizer() broker.Authorizer {
	v := config.BrokerValues(nil, n.cfg.static)
	if v.String(config.AuthorizerClass) == "" {
		return nil
	}
	return acl.New(acl.Options{
		Image: n.store.Image, SuperUsers: config.ParseSuperUsers(v.String(config.SuperUsers)), AllowIfNone: v.Bool(config.AllowEveryoneIfNoACL),
	})
}

// secureListeners returns the listeners with TLS and SASL configured, and logs warnings about
// risky settings.
func (n *Node) secureListeners() ([]broker.Listener, error) {
	n.warnUnprotected()
	out, err := listenerSecurity{static: n.cfg.static, image: n.store.Image, now: n.clock.Now, secrets: n.cfg.secrets, log: n.log}.configureListeners(n.cfg.listeners)
	if err == nil {
		n.warnRiskyConfig(out)
	}
	return out, err
}

// isLoopback reports whether the host of address is a loopback IP or "localhost". It does not
// resolve names.
func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	ip := net.ParseIP(host)
	return err == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
}

// scramUser is the parsed value of kagami.bootstrap.scram.
type scramUser struct {
	mechanism  messages.ScramMechanism
	name       string
	password   string
	iterations int
}

var errScramUser = errors.New("must be SCRAM-SHA-256=[name=<user>,password=<password>] or SCRAM-SHA-512=[...]; iterations=<number> may be added")

// parseScramUser parses the syntax of kafka-storage --add-scram. Its errors never include the
// password.
func parseScramUser(text string) (scramUser, error) {
	out := scramUser{iterations: messages.ScramIterationsMin}
	name, rest, ok := strings.Cut(strings.TrimSpace(text), "=")
	switch name {
	case messages.ScramSHA256.String():
		out.mechanism = messages.ScramSHA256
	case messages.ScramSHA512.String():
		out.mechanism = messages.ScramSHA512
	default:
		ok = false
	}
	if !ok || !strings.HasPrefix(rest, "[") || !strings.HasSuffix(rest, "]") {
		return scramUser{}, errScramUser
	}
	for pair := range strings.SplitSeq(rest[1:len(rest)-1], ",") {
		key, value, ok := strings.Cut(strings.TrimSpace(pair), "=")
		value = strings.Trim(value, `"`)
		switch {
		case !ok:
			return scramUser{}, errScramUser
		case key == "name":
			out.name = value
		case key == "password":
			out.password = value
		case key == "iterations":
			n, err := strconv.Atoi(value)
			if err != nil || n < messages.ScramIterationsMin || n > messages.ScramIterationsMax {
				return scramUser{}, fmt.Errorf("iterations must be from %d to %d", messages.ScramIterationsMin, messages.ScramIterationsMax)
			}
			out.iterations = n
		default:
			return scramUser{}, errScramUser
		}
	}
	if out.name == "" || out.password == "" {
		return scramUser{}, errScramUser
	}
	return out, nil
}

const bootstrapTimeout = time.Minute

// createBootstrapUser creates the user in kagami.bootstrap.scram if the cluster has no SCRAM users yet.
func (n *Node) createBootstrapUser(ctx context.Context) error {
	text := config.BrokerValues(nil, n.cfg.static).String(config.BootstrapScram)
	if text == "" || len(n.store.Image().ScramUsers()) > 0 {
		return nil
	}
	u, err := parseScramUser(text)
	if err != nil {
		return err
	}
	c, err := sasl.NewCredential(u.mechanism, u.name, u.password, u.iterations)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, bootstrapTimeout, messages.ErrTimedOut)
	defer cancel()
	out := n.controller.Submit(ctx, messages.NodeRequester(n.cfg.NodeID, "bootstrap"), messages.AlterScram{OnlyFirst: true, Changes: []messages.ScramChange{{User: u.name, Mechanism: u.mechanism, Set: c}}})
	if err := out.Failure(); err != nil {
		return fmt.Errorf("create the first SCRAM user: %w", err)
	}
	return nil
}
