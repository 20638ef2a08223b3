package bus

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

// restartFreeBytesMin is the free disk space needed to restart JetStream. With less, JetStream
// would stop again immediately.
const restartFreeBytesMin = 4 << 20

// restartDelay gives JetStream's asynchronous shutdown time to finish.
const restartDelay = 2 * time.Second

// RestartJetStream restarts JetStream if it shut down on a full disk and space is available again.
// The result is true if JetStream was restarted. RestartJetStream must not be called concurrently,
// or during or after Close.
func (s *Server) RestartJetStream() (bool, error) {
	if s.nats == nil || !s.Clustered() || !s.nats.Running() || s.nats.JetStreamConfig() != nil {
		s.stoppedSince = time.Time{}
		return false, nil
	}
	now := s.opts.Clock.Now()
	if s.stoppedSince.IsZero() {
		s.stoppedSince = now
	}
	if now.Sub(s.stoppedSince) < restartDelay {
		return false, nil
	}
	c := s.opts.Cluster.WithDefaults()
	if err := checkFreeSpace(c.StoreDir, restartFreeBytesMin); err != nil {
		return false, fmt.Errorf("JetStream stays stopped until the journal directory has free space: %w", err)
	}
	err := s.nats.EnableJetStream(&server.JetStreamConfig{
		StoreDir: c.StoreDir, MaxMemory: natsMemoryMax, MaxStore: natsStoreMax,
		SyncInterval: c.SyncInterval, SyncAlways: c.SyncInterval == 0, Strict: true,
	})
	if err != nil {
		return false, errors.Join(fmt.Errorf("restart JetStream: %w", err), s.nats.ShutdownJetStream())
	}
	return true, nil
}

// checkFreeSpace checks that dir has room for the given number of bytes, by writing and removing a
// temporary file.
func checkFreeSpace(dir string, bytes int) error {
	f, err := os.CreateTemp(dir, "room-*")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, bytes))
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}
