package bus

import (
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// The tests are in package bus_test because they use bustest, which imports this package.

var (
	DefaultElectionTimers = []time.Duration{electionMinDefault, electionMaxDefault, heartbeatDefault}
	MayListen             = ClusterOptions.mayListen
	TLSConfig             = ClusterOptions.tlsConfig
)

func ElectionTimers() []time.Duration {
	return []time.Duration{natsElectionMin, natsElectionMax, natsHeartbeat}
}

func (s *Server) NATS() *server.Server { return s.nats }
