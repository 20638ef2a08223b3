package audit

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/internal/clock"
)

func TestAuditWaitsForAnElectionButNotForARefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, last := range []error{nil, kerr.TopicAuthorizationFailed, kerr.UnknownTopicOrPartition} {
			results := []error{&kadm.ShardErrors{}, kerr.NotLeaderForPartition, last}
			require.Equal(t, last, retryDuringElection(t.Context(), clock.Wall{}, func(context.Context) error {
				err := results[0]
				results = results[1:]
				return err
			}))
		}
	})
}
