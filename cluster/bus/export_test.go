package bus

import (
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// The tests are in package bus_test because they use bustest, which imports this package.

var (
	DefaultElectionTimers = []time.Duration{electionMinDefault, electionMaxDefault, heartbeatDefault}
	MayListen             = ClusterOptions.mayListen
	TLSConfig             = ClusterOptions.routeTLSConfig
)

func ElectionTimers() []time.Duration {
	return []time.Duration{natsElectionMin, natsElectionMax, natsHeartbeat}
}

func (s *Server) NATS() *server.Server { return natsServer(s) }

// ListenAddress returns the address of the inter-node listener, or "" if there is none.
func (s *Server) ListenAddress() string {
	if !s.Embedded() {
		return ""
	}
	if a := natsServer(s).ClusterAddr(); a != nil {
		return a.String()
	}
	return ""
}
