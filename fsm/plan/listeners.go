package plan

// The feed lives on its open connections, which outlast a changed password, an expired certificate or a new firewall
// rule. A handover opens further ones. This file judges the results of new logins.

import (
	"fmt"
	"slices"
	"time"
)

const (
	// refusedAfter lets a token endpoint, or a node that is starting, fail once.
	refusedAfter = 5 * time.Second
	// silentAfter is well above the 9 s for which Kafka by default counts a dead broker as running.
	silentAfter = 30 * time.Second
)

// Role says what is expected at an address of the target.
type Role int

// The roles.
const (
	RunningBroker Role = iota + 1
	ActiveController
	StandbyController
	Bootstrap
	// DegradedBootstrap is a bootstrap server while one of the brokers is down, which may be the one at that address.
	DegradedBootstrap
)

func (r Role) String() string {
	return [...]string{
		RunningBroker: "broker", ActiveController: "active controller", StandbyController: "controller",
		Bootstrap: "bootstrap server", DegradedBootstrap: "bootstrap server",
	}[r]
}

// Listener is the result of a login on a new connection.
type Listener struct {
	Address string
	Role    Role
	Err     string
	Refused bool // TLS or the authentication has failed
	// Lasted is how long the logins have had this outcome. [Continue] sets it.
	Lasted time.Duration
}

// Continue sets Lasted in the latest results. elapsed is the time since the earlier ones. Silence starts to count again
// when the role of an address changes, because the role says whether it should respond.
func Continue(latest, earlier []Listener, elapsed time.Duration) {
	for i := range latest {
		l := &latest[i]
		for _, e := range earlier {
			bothFailed := e.Address == l.Address && e.Err != "" && l.Err != ""
			failedAlike := e.Refused == l.Refused && (l.Refused || e.Role == l.Role)
			if bothFailed && failedAlike {
				l.Lasted = e.Lasted + elapsed
			}
		}
	}
}

func (l Listener) isRefused() bool { return l.Refused && l.Lasted >= refusedAfter }
func (l Listener) isSilent() bool  { return !l.Refused && l.Lasted >= silentAfter }

// IsDown reports whether logins were tried, and no broker of the target has responded to them for some time.
func (s *Survey) IsDown() bool {
	return len(s.Listeners) > 0 && !slices.ContainsFunc(s.Listeners, func(l Listener) bool {
		isController := l.Role == ActiveController || l.Role == StandbyController
		return !isController && !l.isSilent()
	})
}

// Doubt describes the first failed login that a handover would need, however briefly it has been failing, or returns
// "".
func (s *Survey) Doubt() string {
	for _, l := range s.Listeners {
		isNeeded := l.Role == RunningBroker || l.Role == ActiveController
		if isNeeded && l.Err != "" {
			return fmt.Sprintf("the latest login to the target's %s %s has failed: %.500s", l.Role, l.Address, l.Err)
		}
	}
	return ""
}

// SettingsAdvice is a clause with the command line that replaces the settings of a target or a return.
func SettingsAdvice(isReturn bool) string {
	return "run: " + settingsCommand(isReturn) + " --target-config FILE"
}

func settingsCommand(isReturn bool) string {
	if isReturn {
		return "kagami reverse"
	}
	return "kagami target add"
}

func (j *judge) listeners() {
	isReturn := j.Fed != nil && j.Fed.Return != nil
	command := settingsCommand(isReturn)
	replaceSettings := SettingsAdvice(isReturn)

	if at := slices.IndexFunc(j.Listeners, Listener.isRefused); at >= 0 {
		l := j.Listeners[at]
		j.add(Finding{
			Kind: KindLoginFails,
			Text: fmt.Sprintf("new logins to the target's %s %s fail, and a handover needs them; "+
				"restore the login there, or give %s the new settings: %.500s", l.Role, l.Address, command, l.Err),
			Fix: "Put the current password or certificates into the target's settings, and " + replaceSettings,
		})
	}

	if j.IsDown() {
		j.add(Finding{
			Kind: KindDown, Text: "no broker of the target responds on a new connection",
			Fix: "Start its brokers. If its address has changed, put that into its settings, and " + replaceSettings,
		})
		return
	}

	var bootstrap []Listener
	for _, l := range j.Listeners {
		switch {
		case l.Role == Bootstrap, l.Role == DegradedBootstrap:
			bootstrap = append(bootstrap, l)
		case l.isSilent() && l.Role == StandbyController:
			j.addf(KindAddressDown, "the target's controller %s does not respond", l.Address)
		case l.isSilent():
			j.addf(KindUnreachable, "the target's %s %s accepts no new connection, and a handover needs one; "+
				"check its advertised address, its connection limits and the firewalls: %.500s",
				l.Role, l.Address, l.Err)
		}
	}

	if len(bootstrap) == 0 || slices.ContainsFunc(bootstrap, func(l Listener) bool { return !l.isSilent() }) {
		return
	}
	dead := Finding{
		Kind: KindBootstrapDead,
		Text: "no bootstrap server of the target responds, so the feed would not find its brokers after a restart",
		Fix:  "Put the addresses of several brokers into the target's bootstrap.servers, and " + replaceSettings,
	}
	if bootstrap[0].Role == DegradedBootstrap {
		dead.Kind = KindAddressDown
	}
	j.add(dead)
}
