// Package listener builds the Kafka server's listeners from a node's settings. [Parse] reads their
// addresses, and [Security] adds TLS and SASL. A [Host] opens the listeners of a target's temporary
// broker.
package listener

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"kagami/broker"
	"kagami/internal/config"
	"kagami/messages"
)

// Parse returns the listeners, without TLS and SASL, and the endpoint that each of them advertises. It
// calls invalid for every fault in a setting.
func Parse(
	v config.Values, invalid func(key, reason string),
) (listeners []broker.Listener, endpoints []messages.Endpoint) {
	advertised := map[string]messages.Endpoint{}
	for _, item := range messages.ParseList(v.String("advertised.listeners")) {
		name, host, port, err := parseListener(item)
		if err != nil {
			invalid("advertised.listeners", err.Error())
			continue
		}
		if isWildcardHost(host) {
			invalid("advertised.listeners", fmt.Sprintf("%s has no host that clients can connect to", item))
		}
		if _, duplicate := advertised[name]; duplicate {
			invalid("advertised.listeners", fmt.Sprintf("%s is listed twice", name))
		}
		advertised[name] = messages.Endpoint{Listener: name, Host: host, Port: port}
	}
	seen := map[string]bool{}
	for _, item := range messages.ParseList(v.String("listeners")) {
		name, host, port, err := parseListener(item)
		if err != nil {
			invalid("listeners", err.Error())
			continue
		}
		if seen[name] {
			invalid("listeners", fmt.Sprintf("%s is listed twice", name))
		}
		seen[name] = true
		protocol := name
		for _, m := range messages.ParseList(v.String("listener.security.protocol.map")) {
			if from, to, ok := strings.Cut(m, ":"); ok && strings.EqualFold(from, name) {
				protocol = strings.ToUpper(to)
			}
		}
		listeners = append(listeners, broker.Listener{
			Name:     name,
			Protocol: protocol,
			Address:  net.JoinHostPort(host, strconv.Itoa(int(port))),
		})
		ep, ok := advertised[name]
		if !ok {
			ep = messages.Endpoint{Listener: name, Host: host, Port: port}
			if isWildcardHost(host) {
				invalid("advertised.listeners",
					fmt.Sprintf("listener %s binds to all interfaces: "+
						"set advertised.listeners to an address that clients can reach", name))
			}
		}
		ep.Protocol = protocol
		endpoints = append(endpoints, ep)
	}
	for _, name := range slices.Sorted(maps.Keys(advertised)) {
		if !seen[name] {
			invalid("advertised.listeners", fmt.Sprintf("there is no listener %s", name))
		}
	}
	if len(listeners) == 0 {
		invalid("listeners", "want at least one, e.g. PLAINTEXT://localhost:9094")
	}
	for _, key := range []string{config.InterBrokerListenerName, "mirror.admin.listener.name"} {
		if name := v.String(key); name != "" && !seen[strings.ToUpper(name)] {
			invalid(key, "there is no listener of that name")
		}
	}
	return listeners, endpoints
}

// isWildcardHost reports whether host binds to all interfaces, like "", 0.0.0.0 or ::.
func isWildcardHost(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || (ip != nil && ip.IsUnspecified())
}

// parseListener parses NAME://host:port. An IPv6 host must be in brackets.
func parseListener(item string) (name, host string, port int32, err error) {
	name, addr, ok := strings.Cut(item, "://")
	if !ok || name == "" {
		return "", "", 0, fmt.Errorf("%q is not NAME://host:port", item)
	}
	host, portText, err := net.SplitHostPort(addr)
	if err != nil {
		return "", "", 0, fmt.Errorf("%q is not NAME://host:port: %w", item, err)
	}
	n, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return "", "", 0, fmt.Errorf("%q: port %s is not between 0 and 65535", item, portText)
	}
	return strings.ToUpper(name), host, int32(n), nil
}

// Port returns the port of a bound listener.
func Port(a net.Addr) (int32, error) {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return 0, fmt.Errorf("listener has no port: %v", a)
	}
	return int32(tcp.Port), nil
}
