package bus

import (
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"go.uber.org/zap"

	"kagami/cluster/bus/guard"
)

// restartFreeBytesMin is the free disk space needed to restart JetStream. With less, JetStream
// would stop again immediately.
const restartFreeBytesMin = 4 << 20

// restartDelay gives JetStream's asynchronous shutdown time to finish.
const restartDelay = 2 * time.Second

// CheckJetStream returns an error unless the embedded server's JetStream can store messages. If a full disk has
// stopped JetStream, CheckJetStream restarts it once there is space, and returns ErrJournalDiskFull until then.
// After any other error, only a new process is sure to work.
//
// CheckJetStream takes the lock of every Raft group and every stream's store, so it blocks for as long as
// JetStream is stuck. It must not be called concurrently, or during or after Close.
func (s *Server) CheckJetStream() error {
	if !s.Embedded() {
		return nil
	}
	if natsServer(s).JetStreamEnabled() && !s.writeFailed.Load() {
		s.stoppedSince = time.Time{}
		guard.RaftGroups(s.nats)
		_, err := natsServer(s).Jsz(&server.JSzOptions{Accounts: true, Streams: true})
		return err
	}
	c := s.opts.Cluster.WithDefaults()
	if err := checkFreeSpace(c.StoreDir, restartFreeBytesMin); errors.Is(err, syscall.ENOSPC) {
		return ErrJournalDiskFull
	}
	switch {
	case natsServer(s).JetStreamEnabled():
		return errors.New("JetStream has stopped writing after an error")
	case natsServer(s).JetStreamConfig() != nil:
		return errors.New("JetStream does not finish its shutdown")
	}
	return s.restartJetStream(c)
}

func (s *Server) restartJetStream(c ClusterOptions) error {
	now := s.opts.Clock.Now()
	if s.stoppedSince.IsZero() {
		s.stoppedSince = now
	}
	if now.Sub(s.stoppedSince) < restartDelay {
		return errors.New("JetStream has stopped")
	}
	s.stoppedSince = time.Time{}
	s.writeFailed.Store(false)
	err := natsServer(s).EnableJetStream(&server.JetStreamConfig{
		StoreDir: c.StoreDir, MaxMemory: natsMemoryMax, MaxStore: natsStoreMax,
		SyncInterval: c.SyncInterval, SyncAlways: c.SyncInterval == 0, Strict: true,
	})
	if err != nil {
		s.opts.Logger.Error("restarting JetStream failed; will retry",
			zap.Error(errors.Join(err, natsServer(s).ShutdownJetStream())))
		return errors.New("JetStream does not restart")
	}
	s.opts.Logger.Info("restarted JetStream after disk space became available")
	return nil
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
