package mirror

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/persistence/metadata"
)

func TestOutageOfAnEarlierSourceIsNotReported(t *testing.T) {
	at := func(address string) *metadata.Mirror {
		return &metadata.Mirror{Configs: map[string]string{config.BootstrapServers: address}}
	}
	s := newRoundState()
	s.publish(source.Rounds{Err: io.EOF}, "a:1")
	require.Error(t, s.latestOf(at("a:1")).Err)
	require.Nil(t, s.latestOf(at("c:1")))
}
