package promote

// This file finds out which topics a promotion unlocks.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/fetch/kraft"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/targets"
)

const (
	// sessionTimeout exceeds the default of broker.session.timeout.ms, after which the target notices that a guest is
	// gone.
	sessionTimeout = 10 * time.Second
	guestPatience  = 2 * sessionTimeout
	// unknownGuest is the key under which findFeeds lists a locked topic whose feed it cannot tell, because no guest is
	// among the topic's replicas and the target stores no originals for it.
	unknownGuest int32 = -1
)

// findFeeds returns the sorted names of the topics that are fed, by the broker ID of their guest.
func findFeeds(view *kraft.Snapshot, originals map[string]kraft.Original, chosen int32) map[int32][]string {
	feeds := map[int32][]string{}
	lock := messages.TargetLock()[messages.LockSize]
	for _, name := range slices.Sorted(maps.Keys(view.Topics)) {
		t := view.Topics[name]
		guest := unknownGuest
		original, stored := originals[name]
		for n := range t.Partitions {
			for _, id := range view.Partitions[messages.TopicPartition{Topic: name, Partition: n}].Replicas {
				looksLikeGuest := id == chosen || view.Brokers[id].Guest || kraft.IsDefaultGuestID(id)
				if (stored && id == original.Guest) || (!stored && looksLikeGuest) {
					guest = id
				}
			}
		}
		switch locked := t.Configs[messages.LockSize] == lock; {
		case stored && (locked || guest != unknownGuest): // someone may have unlocked it by hand
			feeds[original.Guest] = append(feeds[original.Guest], name)
		case locked:
			feeds[guest] = append(feeds[guest], name)
		}
	}
	if unknown := feeds[unknownGuest]; len(feeds) == 2 && len(unknown) > 0 {
		delete(feeds, unknownGuest)
		for guest, topics := range feeds {
			feeds[guest] = slices.Sorted(slices.Values(slices.Concat(topics, unknown)))
		}
	}
	return feeds
}

// lostGuests returns the sorted IDs of the feeds' guests that are not running, or only the chosen one.
func lostGuests(view *kraft.Snapshot, feeds map[int32][]string, chosen int32) []int32 {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(feeds)), func(id int32) bool {
		return view.Brokers[id].Live() || (chosen >= 0 && id != chosen)
	})
}

// awaitLoss waits until the target has noticed that a guest is gone. If other guests still seem to run and none was
// chosen, it waits for a whole session timeout, because those may be lost too.
func (p *promotion) awaitLoss(ctx context.Context) (view *kraft.Snapshot, feeds map[int32][]string, _ error) {
	for announced := false; ; announced = true {
		if err := p.retry(ctx, func() error { return p.view.CatchUp(ctx) }); err != nil {
			return nil, nil, fmt.Errorf("read the target's metadata log: %w", err)
		}
		view, _ = p.view.Snapshot()
		feeds = findFeeds(view, p.originals, p.Guest)
		lost := lostGuests(view, feeds, p.Guest)
		waited := p.Clock.Now().Sub(p.began)
		canChoose := len(lost) > 0 && (p.Guest >= 0 || waited >= sessionTimeout)
		if len(lost) == len(feeds) || canChoose || waited >= guestPatience {
			return view, feeds, nil
		}
		if !announced {
			_, _ = fmt.Fprintf(p.Log, "Waiting up to %s for the target to notice that Kagami is gone.\n", guestPatience)
		}
		if err := p.Clock.Sleep(ctx, pollInterval); err != nil {
			return nil, nil, err
		}
	}
}

// chooseFeed sets p.Guest to the lost guest, and returns its topics.
func (p *promotion) chooseFeed(view *kraft.Snapshot, feeds map[int32][]string) ([]string, error) {
	lost := lostGuests(view, feeds, p.Guest)
	var described []string
	for _, id := range slices.Sorted(maps.Keys(feeds)) {
		mirror := cmp.Or(p.originals[feeds[id][0]].Mirror, "unknown")
		described = append(described,
			fmt.Sprintf("%d (mirror %s, with %s)", id, escape.OneLine(mirror), messages.ShortList(feeds[id])))
	}
	switch {
	case len(feeds) == 0:
		return nil, errors.New("the target has no locked topic, so it has been promoted already or was never fed")
	case p.Guest >= 0 && feeds[p.Guest] == nil:
		return nil, fmt.Errorf("broker %d has no locked topic on the target, so nothing was changed; the guests are %s",
			p.Guest, messages.ShortList(described))
	case len(lost) == 0:
		return nil, fmt.Errorf("broker %s still feeds the target, so Kagami is running and nothing was changed; "+
			"use kagami failover, or stop Kagami first", messages.ShortList(described))
	case len(lost) > 1:
		return nil, fmt.Errorf("several guests of the target are down, so nothing was changed; "+
			"choose one with --guest: %s", messages.ListAtMost(described, len(described)))
	}
	for _, name := range slices.Sorted(maps.Keys(p.originals)) {
		// A repeated command must not promote another feed, whose Kagami may only be restarting. The target does not
		// show what has unlocked the earlier topics, so this also applies after a handover.
		if earlier := p.originals[name]; p.Guest < 0 && feeds[earlier.Guest] == nil && lost[0] != unknownGuest {
			return nil, fmt.Errorf("nothing was changed, because this may be a repeated command: a promotion or a "+
				"move has made the topics of mirror %s writable on the target; "+
				"to promote another feed, choose it with --guest: %s",
				escape.OneLine(earlier.Mirror), messages.ShortList(described))
		}
	}
	p.Guest = lost[0]
	return feeds[p.Guest], nil
}

// retry repeats a read for a while, because a bootstrap server, a coordinator or the active controller may have failed
// too.
func (p *promotion) retry(ctx context.Context, read func() error) error {
	// The patience begins after the first attempt. A request to a broker whose machine has vanished can take longer
	// than all of it, and the target has fenced that broker by then.
	err := read()
	for deadline := p.Clock.Now().Add(guestPatience); err != nil; err = read() {
		isDenied := errors.Is(err, targets.ErrGroupDenied) || kraft.IsClusterDenied(err)
		if isDenied || p.Clock.Now().After(deadline) || p.Clock.Sleep(ctx, pollInterval) != nil {
			return err
		}
	}
	return nil
}

// plan finds out what must be changed, and asks for confirmation.
func (p *promotion) plan(ctx context.Context, settings kraft.Settings) error {
	if _, _, err := p.awaitLoss(ctx); err != nil {
		return err
	}
	// The first client knows the guest as a broker, and would wait for its responses. The brokers need a moment to drop
	// it.
	if err := p.Clock.Sleep(ctx, pollInterval); err != nil {
		return err
	}
	cluster, err := kraft.NewCluster(ctx, settings.Brokers, zap.NewNop())
	if err != nil {
		return err
	}
	p.cluster.Close()
	p.cluster = cluster
	err = p.retry(ctx, func() (err error) {
		p.originals, err = p.cluster.Originals(ctx)
		return err
	})
	if err != nil {
		return fmt.Errorf("read the topics' original configs from group %s; "+
			"nothing was changed, so repeat the command: %w", messages.OriginalsGroup, err)
	}
	view, feeds, err := p.awaitLoss(ctx)
	if err != nil {
		return err
	}
	topics, err := p.chooseFeed(view, feeds)
	if err == nil {
		err = p.selectTopics(view, topics)
	}
	if err != nil {
		return err
	}
	question := fmt.Sprintf("Make %s writable on %s (%s)? Kagami cannot feed %s afterwards.",
		plural.Count(len(p.topics), "topic"), escape.OneLine(p.result.Target),
		messages.ShortList(slices.Sorted(maps.Keys(p.topics))), plural.Word(len(p.topics), "it", "them"))
	if len(p.result.Locked) > 0 {
		question = fmt.Sprintf("%s locked, because %s first copy has not finished. %s",
			plural.Phrase(len(p.result.Locked), "topic stays", "topics stay"),
			plural.Word(len(p.result.Locked), "its", "their"), question)
	}
	if len(p.result.Incomplete) > 0 {
		question = "These topics are incomplete, and may lack any records and group offsets: " +
			messages.ShortList(p.result.Incomplete) + ". " + question
	}
	p.warnOfEarlyGroups(ctx)
	return p.Confirm(question)
}

// selectTopics chooses which of a feed's topics the promotion unlocks.
func (p *promotion) selectTopics(view *kraft.Snapshot, topics []string) error {
	var unclean []string
	for _, name := range topics {
		at := p.originals[name].CompleteAt
		if at == 0 && !p.AcceptDataLoss {
			p.result.Locked = append(p.result.Locked, name)
			continue
		}
		if p.originals[name].Unchanged {
			p.result.Earlier = append(p.result.Earlier, name)
		} else if at == 0 {
			p.result.Incomplete = append(p.result.Incomplete, name)
		}
		if p.originals[name].Deleted {
			p.result.Deleted = append(p.result.Deleted, name)
		}
		p.topics[name] = true
		p.result.CompleteAt[name] = at
		for n := range view.Topics[name].Partitions {
			tp := messages.TopicPartition{Topic: name, Partition: n}
			if part := view.Partitions[tp]; p.lacksCompleteReplica(part) {
				unclean = append(unclean, part.TopicPartition.String())
			}
		}
	}
	if len(unclean) > 0 {
		_, _ = fmt.Fprintf(p.Log, "These partitions have none of the target's brokers in sync, "+
			"so each of their logs may lack records: %s\n", messages.ListAtMost(unclean, len(unclean)))
	}
	switch {
	case len(p.topics) == 0:
		return fmt.Errorf("nothing was changed, because %w", p.lockedError())
	case len(unclean) > 0 && !p.AcceptDataLoss:
		return errors.New("nothing was changed; start Kagami if that is possible, or repeat the command with " +
			"--accept-data-loss to elect the longest logs")
	}
	return nil
}

// lockedError returns nil unless topics stay locked.
func (p *promotion) lockedError() error {
	const shown = 100
	if len(p.result.Locked) == 0 {
		return nil
	}
	if !slices.ContainsFunc(p.result.Locked, func(name string) bool { return !p.originals[name].Unchanged }) {
		return fmt.Errorf("these topics have only the records and group offsets from before Kagami locked them: %s. "+
			"To continue with those, and give up the source's later writes, repeat the command with --accept-data-loss",
			messages.ListAtMost(p.result.Locked, shown))
	}
	return fmt.Errorf("the first copy of these topics has not finished, so they may lack any records and group "+
		"offsets: %s. If Kagami can be started, complete them with kagami failover --topics. Otherwise repeat the "+
		"command with --accept-data-loss to unlock them as they are",
		messages.ListAtMost(p.result.Locked, shown))
}
