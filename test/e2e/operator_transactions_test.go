//go:build integration

package e2e

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

// serviceTransactionTimeout is about as long as an outage, so that some reversals find a transaction still open.
const serviceTransactionTimeout = 45 * time.Second

// transact aborts every third transaction. It finishes the present one when ctx ends, unless life ends too.
func (o *operator) transact(ctx, life context.Context, s *service) {
	for ctx.Err() == nil {
		cl := o.clientOf(s.runsOn, kgo.WithContext(life),
			kgo.TransactionalID(s.topic), kgo.TransactionTimeout(serviceTransactionTimeout))
		var err error
		for n := 1; err == nil && ctx.Err() == nil; n++ {
			err = s.runTransaction(life, cl, n%3 != 0)
		}
		cl.Close()
		// A restart of Kagami can leave a transaction in doubt, which the next producer ends.
		if response, ok := errors.AsType[*kerr.Error](err); ok && !response.Retriable {
			s.reject(err)
		}
		paceService(ctx, servicePace)
	}
}

// runTransaction writes two records with a pause between them, so that a copy often ends inside of a transaction.
func (s *service) runTransaction(ctx context.Context, cl *kgo.Client, end kgo.TransactionEndTry) error {
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	var records []placedRecord
	for range 2 {
		record, err := s.send(ctx, cl)
		if err != nil {
			return err
		}
		records = append(records, record)
		select {
		case <-time.After(servicePace):
		case <-s.stall:
			s.uncommitted = append(s.uncommitted, records...)
			<-ctx.Done()
			return ctx.Err()
		}
	}
	if end == kgo.TryAbort {
		s.uncommitted = append(s.uncommitted, records...)
		return cl.EndTransaction(ctx, end)
	}
	if err := cl.EndTransaction(ctx, end); err != nil {
		s.unanswered += len(records)
		return err
	}
	s.acknowledge(records...)
	return nil
}

// abortHanging follows the advice of a refusal. A broker that loses power can forget a transaction whose records it
// keeps, and that never times out.
func (o *operator) abortHanging(refusals []string) {
	for _, c := range o.clusters {
		if !strings.Contains(strings.Join(refusals, " "), "have open transactions on the target "+c.address) {
			continue
		}
		transaction := func(args ...string) string {
			args = slices.Concat([]string{"transaction", "-b", c.address}, c.connection("-b", "--command-config"), args)
			result, err := Run(o.ctx, "kagami", args...)
			require.NoError(o.t, err)
			return result.Stdout
		}
		for _, s := range o.live() {
			for _, row := range hangingRow.FindAllStringSubmatch(transaction("list", s.topic), -1) {
				o.logf("%s has a hanging transaction on %s, which is aborted", s.topic, c.Name)
				transaction("abort", s.topic, "--yes", "--partition", row[1], "--start-offset", row[2])
			}
		}
	}
}

// hangingRow matches the partition and the start offset in a line of "kagami transaction list".
var hangingRow = regexp.MustCompile(`(?m)^ *(\d+) +(\d+) .* Hanging`)

// crash ends an application without a further request. If it has transactions, it leaves one open.
func (o *operator) crash(s *service) {
	if s.transactional {
		select {
		case s.stall <- struct{}{}:
			o.logf("%s leaves a transaction open on %s", s.topic, s.runsOn.Name)
		case <-time.After(testkit.Timeout):
			o.t.Fatalf("the application of %s has begun no transaction", s.topic)
		}
	}
	s.stop(false)
}
