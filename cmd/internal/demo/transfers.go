package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/fetch/kraft"
	"kagami/internal/config"
	"kagami/messages"
)

// Each partition of accountsTopic is one account, and each record is a change of its balance.
const (
	accountsTopic  = "accounts"
	accounts       = 3
	openingBalance = 1000
)

func (d *demo) hasTransfers() bool { return slices.Contains(d.topics, accountsTopic) }

func (d *demo) newTransferClient() (*kgo.Client, error) {
	return kgo.NewClient(kgo.SeedBrokers(d.sourceAddr()), kgo.TransactionalID("transfers"),
		kgo.DefaultProduceTopic(accountsTopic), kgo.RecordPartitioner(kgo.ManualPartitioner()))
}

// startTransfers moves money between the accounts on A, with one transaction per transfer. It returns
// once B has a consistent point that includes a transfer. The caller must call stop.
func (d *demo) startTransfers(ctx context.Context) (stop func(), _ error) {
	if !d.hasTransfers() {
		return func() {}, nil
	}
	cl, err := d.newTransferClient()
	if err != nil {
		return nil, err
	}
	if err := transfer(ctx, cl, 0); err != nil {
		cl.Close()
		return nil, fmt.Errorf("first transfer on A: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		// The transfers end with an error when A is killed.
		pace := time.Tick(burstInterval)
		for n := 1; transfer(ctx, cl, n) == nil; n++ {
			<-pace
		}
	}()
	stop = func() { cancel(); cl.Close(); <-done }
	if err := d.awaitConsistentPoint(ctx, time.Now()); err != nil {
		stop()
		return nil, fmt.Errorf("wait for a consistent point on B: %w", err)
	}
	d.logf("   Transactions on A move money between %d accounts that hold %d in total, each in its own partition.",
		accounts, accounts*openingBalance)
	return stop, nil
}

// transfer debits one account and credits the next.
func transfer(ctx context.Context, cl *kgo.Client, n int) error {
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	amount := 1 + n%100
	debit := &kgo.Record{Partition: int32(n % accounts), Value: fmt.Append(nil, -amount)}
	credit := &kgo.Record{Partition: int32((n + 1) % accounts), Value: fmt.Append(nil, amount)}
	if err := cl.ProduceSync(ctx, debit, credit).FirstErr(); err != nil {
		return err
	}
	return cl.EndTransaction(ctx, kgo.TryCommit)
}

func (d *demo) awaitConsistentPoint(ctx context.Context, after time.Time) error {
	topics, err := messages.CompilePatterns([]string{accountsTopic})
	if err != nil {
		return err
	}
	return waitFor(ctx, time.Minute, func() (bool, string, error) {
		status, err := d.clientB.mirrors.Status(ctx, mirrorName, topics)
		if len(status) == 0 {
			return false, fmt.Sprint("no status: ", err), nil // a node may not know the new mirror yet
		}
		points := status[0].Points
		return len(points) > 0 && points[0].At.After(after), fmt.Sprint("the status reports ", status[0].Findings), nil
	})
}

// checkTotal verifies that B has both halves of each transfer or neither. The topic must be failed over.
func (d *demo) checkTotal(ctx context.Context) error {
	return d.checkTotalOn(ctx, "B", d.clientB, d.destinationAddrs())
}

func (d *demo) checkTotalOn(ctx context.Context, name string, cluster *clusterClient, bootstrap string) error {
	if !d.hasTransfers() {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, time.Minute, messages.ErrTimedOut)
	defer cancel()
	unread, err := cluster.sumEndOffsets(ctx, []string{accountsTopic})
	if err != nil {
		return fmt.Errorf("list end offsets on %s: %w", name, err)
	}
	// Each partition ends with a marker, so the consumer must see markers to know that it is done.
	cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumeTopics(accountsTopic),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	if err != nil {
		return err
	}
	defer cl.Close()
	total := accounts * openingBalance
	changes := 0
	next := [accounts]int64{}
	for unread > 0 {
		fetches := cl.PollFetches(ctx)
		err := fetches.Err()
		for _, r := range fetches.Records() {
			unread = unread - (r.Offset + 1 - next[r.Partition])
			next[r.Partition] = r.Offset + 1
			if !r.Attrs.IsControl() {
				amount, invalid := strconv.Atoi(string(r.Value))
				total = total + amount
				changes = changes + 1
				err = errors.Join(err, invalid)
			}
		}
		if err != nil {
			return fmt.Errorf("read the accounts on %s: %w", name, err)
		}
	}
	if total != accounts*openingBalance || changes == 0 {
		return fmt.Errorf("the accounts on %s hold %d after %d debits and credits, but began with %d",
			name, total, changes, accounts*openingBalance)
	}
	d.logf("   %s has %d complete transfers and no partial one. The total is unchanged at %d.", name, changes/2, total)
	return nil
}

// markerPatience is how long the coordinator on A gets to end a transaction.
const markerPatience = 20 * time.Second

// endTransfers ends the transaction that the kill has left open on A, which would otherwise take until
// its timeout.
func (d *demo) endTransfers(ctx context.Context) error {
	hangsAt := time.Now().Add(markerPatience)
	return waitFor(ctx, time.Minute, func() (bool, string, error) {
		cl, err := d.newTransferClient()
		if err != nil {
			return false, "", err
		}
		defer cl.Close()
		if _, _, err = cl.ProducerID(ctx); err == nil && d.hasTransfers() {
			err = d.checkNoOpenTransfer(ctx)
			if err != nil && time.Now().After(hangsAt) {
				err = errors.Join(err, d.abortHangingTransfers(ctx))
			}
		}
		return err == nil, fmt.Sprint(err), nil
	})
}

// abortHangingTransfers ends a transaction that A's coordinator has lost track of in the crash.
func (d *demo) abortHangingTransfers(ctx context.Context) error {
	cluster, err := kraft.NewCluster(ctx, map[string]string{config.BootstrapServers: d.sourceAddr()}, zap.NewNop())
	if err != nil {
		return err
	}
	defer cluster.Close()
	described, err := cluster.Topics(ctx, []string{accountsTopic})
	for n, p := range described.Topics[accountsTopic].Partitions {
		leader := kraft.Replica{
			TopicPartition: messages.TopicPartition{Topic: accountsTopic, Partition: int32(n)},
			Broker:         int32(p.Leader.ID),
		}
		_, failed := cluster.AbortTransactions(ctx, leader, true)
		err = errors.Join(err, failed)
	}
	return err
}

// checkNoOpenTransfer makes the check that a return's plan would make.
func (d *demo) checkNoOpenTransfer(ctx context.Context) error {
	stable, err := d.clientA.admin.ListCommittedOffsets(ctx, accountsTopic)
	ends, endErr := d.clientA.admin.ListEndOffsets(ctx, accountsTopic)
	if err = errors.Join(err, endErr, stable.Error(), ends.Error()); err != nil {
		return err
	}
	for partition, end := range ends[accountsTopic] {
		if at := stable[accountsTopic][partition].Offset; at < end.Offset {
			return fmt.Errorf("%s-%d has an open transaction from offset %d on", accountsTopic, partition, at)
		}
	}
	return nil
}
