package keystore

import (
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
)

// Versions holds the TLS versions and cipher suites for a tls.Config.
type Versions struct {
	Min, Max uint16
	Suites   []uint16 // TLS 1.2 suites; nil selects Go's defaults
}

// SettingError describes an invalid TLS setting.
type SettingError struct{ Setting, Reason string }

// Error returns the setting's name and the problem.
func (e SettingError) Error() string { return e.Setting + ": " + e.Reason }

var versionNames = map[string]uint16{"TLSv1.2": tls.VersionTLS12, "TLSv1.3": tls.VersionTLS13}

// ParseVersions interprets ssl.protocol, ssl.enabled.protocols and ssl.cipher.suites, and returns
// all errors. Empty values select TLS 1.2 and 1.3 with Go's default suites.
//
// A suite list disables any TLS version for which it has no suite. crypto/tls cannot restrict TLS
// 1.3 suites, so listing only some of them is an error.
func ParseVersions(newest string, protocols, suites []string) (Versions, []SettingError) {
	var errs []SettingError
	bad := func(setting, format string, args ...any) {
		errs = append(errs, SettingError{setting, fmt.Sprintf(format, args...)})
	}
	out := Versions{Min: tls.VersionTLS12, Max: tls.VersionTLS13}
	if len(protocols) > 0 {
		out.Min = tls.VersionTLS13
		out.Max = tls.VersionTLS12
	}
	for _, p := range protocols {
		v, ok := versionNames[p]
		if !ok {
			bad("ssl.enabled.protocols", "%q is neither TLSv1.2 nor TLSv1.3", p)
			continue
		}
		out.Min = min(out.Min, v)
		out.Max = max(out.Max, v)
	}
	switch newest {
	case "", "TLS", "TLSv1.3":
	case "TLSv1.2": // as in Kafka, ssl.protocol=TLSv1.2 disables TLS 1.3 even if ssl.enabled.protocols lists it
		out.Max = tls.VersionTLS12
	default:
		bad("ssl.protocol", "%q is not one of TLSv1.3, TLSv1.2, TLS", newest)
	}
	if len(errs) == 0 && out.Min > out.Max {
		bad("ssl.protocol", "is TLSv1.2, but ssl.enabled.protocols has TLSv1.3 only")
	}
	return out, append(errs, out.chooseSuites(suites)...)
}

func (v *Versions) chooseSuites(names []string) (errs []SettingError) {
	if len(names) == 0 {
		return nil
	}
	var all13, some13 []string
	for _, c := range tls.CipherSuites() {
		if slices.Contains(c.SupportedVersions, tls.VersionTLS13) {
			all13 = append(all13, c.Name)
		}
	}
	bad := func(format string, args ...any) {
		errs = append(errs, SettingError{"ssl.cipher.suites", fmt.Sprintf(format, args...)})
	}
	for _, name := range names {
		i := slices.IndexFunc(tls.CipherSuites(), func(c *tls.CipherSuite) bool { return c.Name == name })
		switch {
		case i < 0:
			bad("%q is unknown or insecure", name)
		case slices.Contains(all13, name):
			some13 = append(some13, name)
		default:
			v.Suites = append(v.Suites, tls.CipherSuites()[i].ID)
		}
	}
	if len(errs) > 0 {
		return errs
	}
	switch {
	case len(some13) == 0:
		v.Max = min(v.Max, tls.VersionTLS12)
	case v.Max >= tls.VersionTLS13 &&
		!slices.Equal(slices.Sorted(slices.Values(some13)), slices.Sorted(slices.Values(all13))):
		bad("has %s, but TLS 1.3 suites cannot be chosen one by one: list all of %s, or none of them to use TLS 1.2",
			strings.Join(some13, ", "), strings.Join(all13, ", "))
	}
	if len(v.Suites) == 0 {
		v.Min = max(v.Min, tls.VersionTLS13)
	}
	if len(errs) == 0 && v.Min > v.Max {
		bad("none of them belongs to an enabled version of TLS")
	}
	return errs
}
