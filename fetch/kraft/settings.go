package kraft

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/internal/config"
	"kagami/messages"
)

// The keys that the settings of a target have besides Kafka's client configs.
const (
	// ControllerPrefix marks client configs that apply only to the controller listener.
	ControllerPrefix = config.ControllerPrefix
	// ControllerServers lists the controller listeners. By default they are read from a broker.
	ControllerServers = ControllerPrefix + config.BootstrapServers
	// GuestPrefix marks the settings of Kagami's temporary broker, including the ssl.* and sasl.*
	// configs of its listener.
	GuestPrefix     = "guest."
	GuestBrokerID   = GuestPrefix + "broker.id"
	GuestListener   = GuestPrefix + "listener"
	GuestPort       = GuestPrefix + "port"
	GuestPrincipals = GuestPrefix + "principals"
	// GuestClientListeners lists further listeners of the target that the guest has, as NAME or NAME:PORT.
	GuestClientListeners = GuestPrefix + "client.listeners"
)

// A reversed mirror keeps the settings for the other direction among those of its target, under these prefixes.
const (
	keptPrefix = "reverse."
	// KeptSource marks the mirror's connection settings for the cluster that was its source.
	KeptSource = keptPrefix + "source."
	// KeptTarget marks the settings with which its source was fed.
	KeptTarget = keptPrefix + "target."
	// KeptDedicated lists the IDs of the clusters that were dedicated to the mirror when it last fed them.
	KeptDedicated = keptPrefix + "dedicated"
)

// Kept returns the stored settings that have a prefix, without that prefix.
func Kept(stored map[string]string, prefix string) map[string]string {
	settings := map[string]string{}
	for key, value := range stored {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			settings[name] = value
		}
	}
	return settings
}

// WithKept returns the settings to store for a target. It replaces whatever they have under [KeptSource] and
// [KeptTarget] with the given values.
func WithKept(given, source, target map[string]string) map[string]string {
	stored := maps.Collect(maps.All(given))
	maps.DeleteFunc(stored, func(key, _ string) bool { return strings.HasPrefix(key, keptPrefix) })
	for prefix, settings := range map[string]map[string]string{KeptSource: source, KeptTarget: target} {
		for key, value := range settings {
			stored[prefix+key] = value
		}
	}
	return stored
}

// The guest's default broker IDs, which are far above usual ones.
const guestIDMin, guestIDs = 1_000_000, 1_000_000

// DefaultGuestID derives the guest's broker ID from a name.
func DefaultGuestID(name string) int32 {
	return guestIDMin + int32(crc32.ChecksumIEEE([]byte(name))%guestIDs)
}

// IsDefaultGuestID reports whether [DefaultGuestID] can return a broker ID.
func IsDefaultGuestID(id int32) bool { return guestIDMin <= id && id < guestIDMin+guestIDs }

// Settings are the parsed settings of a target. They contain secrets and must not be logged.
type Settings struct {
	// Brokers and Controller hold Kafka client configs for the two kinds of listener.
	Brokers, Controller map[string]string
	// Controllers lists the addresses from [ControllerServers], if it is set.
	Controllers []string
	BrokerID    int32 // the temporary broker's ID, or -1 to choose one
	Listener    ListenerSettings
}

// ListenerSettings configures the listener on which the guest serves the target's brokers.
type ListenerSettings struct {
	// HostOf names one of this node's listeners. The temporary broker binds to and advertises the same
	// host names as that listener. If HostOf is empty, the node's first listener is used.
	HostOf     string
	Port       int               // 0 selects a free port
	Principals []string          // the principals of the target's brokers
	Security   map[string]string // ssl.* and sasl.* broker configs
	// Clients holds the names and ports from [GuestClientListeners]. The port 0 selects a free one.
	Clients []Endpoint
}

// ParseSettings combines the settings that an operator gave with the mirror's configs. The mirror's
// credentials are used only if the settings name no address, so that they are never sent anywhere
// but to the mirror's source. Errors wrap [messages.ErrInvalidConfig].
func ParseSettings(given, mirror map[string]string) (Settings, error) {
	s := Settings{
		Brokers: map[string]string{config.BootstrapServers: mirror[config.BootstrapServers]}, BrokerID: -1,
		Controllers: messages.ParseList(given[ControllerServers]),
		Listener:    ListenerSettings{Security: map[string]string{}},
	}
	if given[config.BootstrapServers] == "" && len(s.Controllers) == 0 {
		maps.Copy(s.Brokers, mirror)
	}
	overrides := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(WithKept(given, nil, nil))) {
		if err := checkGiven(key, given[key]); err != nil {
			return Settings{}, err
		}
		if name, ok := strings.CutPrefix(key, ControllerPrefix); ok {
			overrides[name] = given[key]
		} else if !strings.HasPrefix(key, GuestPrefix) {
			s.Brokers[key] = given[key]
		} else if err := s.setGuest(key, given[key]); err != nil {
			return Settings{}, fmt.Errorf("%w: %s %w", messages.ErrInvalidConfig, key, err)
		}
	}
	// Only the mirror may name further addresses, for the same reason.
	delete(s.Brokers, config.MirrorSourceBrokers)
	if learned := mirror[config.MirrorSourceBrokers]; learned != "" && given[config.BootstrapServers] == "" {
		s.Brokers[config.MirrorSourceBrokers] = learned
		s.Brokers[config.MirrorSourceClusterID] = mirror[config.MirrorSourceClusterID]
	}
	s.Controller = maps.Clone(s.Brokers)
	maps.Copy(s.Controller, overrides)
	return s, nil
}

// checkGiven rejects what comes from a configuration of MirrorMaker 2. If an address with an alias were ignored like
// other unknown keys, the mirror's source would take its place.
func checkGiven(key, value string) error {
	if strings.HasPrefix(key, GuestPrefix) || config.ReachesSource(strings.TrimPrefix(key, ControllerPrefix)) {
		return config.CheckNoProviderReference(key, value)
	}
	return config.CheckNotMirrorMaker(key)
}

const protocol = "security.protocol"

// HasControllerLogin reports whether the controllers may see another principal than the brokers.
func (s *Settings) HasControllerLogin() bool {
	for key, value := range s.Controller {
		isDefault := key == protocol && value == "PLAINTEXT" && s.Brokers[key] == ""
		if value != s.Brokers[key] && key != config.BootstrapServers && !isDefault {
			return true
		}
	}
	return false
}

// SameSettings reports whether given equals stored, apart from what [Settings.Complete] and [WithKept] have added to
// stored.
func SameSettings(given, stored map[string]string) bool {
	stored = WithKept(stored, nil, nil)
	if given[ControllerPrefix+protocol] == "" {
		delete(stored, ControllerPrefix+protocol)
	}
	return maps.Equal(given, stored)
}

// Complete takes the controller listeners and their protocol from a broker's description, unless the operator has given
// them. It also stores the protocol in given, for later calls of [ParseSettings].
func (s *Settings) Complete(given map[string]string, d Description) error {
	if len(s.Controllers) == 0 {
		s.Controllers = d.Controllers
	}
	if given[ControllerPrefix+protocol] != "" {
		return nil
	}
	if d.ControllerProtocol == "SASL_PLAINTEXT" && s.Brokers[protocol] != d.ControllerProtocol {
		return fmt.Errorf("the controller listener would receive the credentials without TLS; "+
			"set %s=%s with --target-config to allow that", ControllerPrefix+protocol, d.ControllerProtocol)
	}
	given[ControllerPrefix+protocol] = d.ControllerProtocol
	s.Controller[protocol] = d.ControllerProtocol
	return nil
}

func (s *Settings) setGuest(key, value string) error {
	name := strings.TrimPrefix(key, GuestPrefix)
	switch {
	case key == GuestBrokerID:
		id, err := strconv.ParseUint(value, 10, 31)
		s.BrokerID = int32(id)
		if err != nil {
			return fmt.Errorf("must be a broker ID, not %q", value)
		}
	case key == GuestPort:
		port, err := strconv.ParseUint(value, 10, 16)
		s.Listener.Port = int(port)
		if err != nil {
			return fmt.Errorf("must be between 0 and 65535, not %q", value)
		}
	case key == GuestClientListeners:
		for _, item := range messages.ParseList(value) {
			listener, text, _ := strings.Cut(item, ":")
			port, err := strconv.ParseUint(cmp.Or(text, "0"), 10, 16)
			if err != nil {
				return fmt.Errorf("must list listeners such as EXTERNAL or EXTERNAL:9096, not %q", item)
			}
			s.Listener.Clients = append(s.Listener.Clients, Endpoint{
				Listener: strings.ToUpper(listener),
				Port:     int(port),
			})
		}
	case key == GuestListener:
		s.Listener.HostOf = strings.ToUpper(value)
	case key == GuestPrincipals:
		s.Listener.Principals = config.ParseSuperUsers(value)
		if slices.ContainsFunc(s.Listener.Principals, func(p string) bool { return !strings.HasPrefix(p, "User:") }) {
			return fmt.Errorf("must list principals such as User:kafka, not %q", value)
		}
	case strings.HasPrefix(name, "ssl."), strings.HasPrefix(name, "sasl."):
		s.Listener.Security[name] = value
	default:
		return fmt.Errorf("is not a setting; use %s, %s, %s, %s, %s, guest.ssl.* or guest.sasl.*",
			GuestBrokerID, GuestListener, GuestPort, GuestPrincipals, GuestClientListeners)
	}
	return nil
}
