package world

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/fsm/protection"
	"kagami/messages/batch"
	"kagami/test/virtual"
)

func (s *site) requireMissingRecords(text string) {
	s.t.Helper()
	s.wait(10 * time.Second)
	m := s.status(".*")
	f, _ := protection.Find(m.Findings, protection.KindRecordsMissing)
	require.Contains(s.t, f.Text, text)
	require.Equal(s.t, protection.AtRisk, m.Status)
}

// copyAgain follows the advice of the risk.
func (s *site) copyAgain(topic string) {
	s.t.Helper()
	require.Equal(s.t, 1, s.run("verify").code)
	s.mustRun("retire --yes --quarantine --topics %s", topic)
	s.wait(10 * time.Second)
	s.mustRun("status --wait 1m")
	s.mustRun("verify --topics %s", topic)
}

func TestShorterRetentionOfTheCopyIsARisk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newEmptyWorld(t, 1)
		w.addSites(false, nil, []string{"log.retention.check.interval.ms=500"})
		red := w.addTeam("red", workload{plain: true, interval: time.Second})
		w.protect()
		w.wait(5 * time.Second)
		red.stop()
		shorten := func() {
			w.b.mustRun("mirror alter --set mirror.topic.properties.exclude=retention.ms")
			_, err := w.b.adm.AlterTopicConfigs(t.Context(),
				[]kadm.AlterConfig{{Name: "retention.ms", Value: new("1000")}}, red.input())
			require.NoError(t, err)
			w.b.requireMissingRecords("remove retention.ms from mirror.topic.properties.exclude")
		}
		shorten()
		require.Contains(t, w.b.run("switchover --yes").err, "lacks older records")
		w.b.mustRun("mirror alter --set mirror.topic.properties.exclude=mirror.name")
		w.b.copyAgain(red.input())

		shorten()
		w.a.close()
		w.b.close()
		w.b.start()
		w.b.requireMissingRecords("lacks older records")
		require.Contains(t, w.b.run("retire --yes --quarantine --topics .*").err, "could not be copied again")
		require.Contains(t, w.b.mustRun("failover --yes").String(), "lacks older records")
	})
}

func TestRecordsThatWereGivenUpAreARisk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		red := w.addTeam("red", workload{plain: true, interval: time.Second / 2})
		w.protect()
		w.wait(5 * time.Second)
		red.stop()
		w.b.close()
		dir := filepath.Join(w.b.dir, red.input()+"-0")
		segment := filepath.Join(dir, "00000000000000000000.log")
		content, err := os.ReadFile(segment)
		require.NoError(t, err)
		content[batch.HeaderSize] ^= 1
		require.NoError(t, os.WriteFile(segment, content, 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "accept-data-loss"), nil, 0o600))
		w.b.start()
		w.b.requireMissingRecords("accept-data-loss gave them up")

		w.b.close()
		require.NoError(t, os.Remove(filepath.Join(dir, "given-up.json")), "as on a replica that has copied the log")
		w.b.start()
		w.b.requireMissingRecords("accept-data-loss gave them up")
		w.b.copyAgain(red.input())
	})
}
