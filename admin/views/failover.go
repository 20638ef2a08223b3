package views

import (
	"context"
	"regexp"
	"slices"

	"kagami/admin/history"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// patternTopicsMax is the number of topics that the commands for the way back name one by one.
const patternTopicsMax = 50

// failedOverTopics returns the topics of a mirror's current failover, which are those that are stopped and not
// retired. If all topics are retired, as after a switchover, it returns those that were stopped last.
func failedOverTopics(image *metadata.Image, mirror string) []*metadata.Topic {
	var stopped, last []*metadata.Topic
	var lastAt int64
	mirroring := false
	for _, t := range image.TopicsOfMirror(mirror) {
		if t.Desired != messages.DesiredStopped {
			mirroring = true
			continue
		}
		switch stop := t.Stop; {
		case !stop.Retired:
			stopped = append(stopped, t)
		case stop.At > lastAt:
			last = []*metadata.Topic{t}
			lastAt = stop.At
		case stop.At == lastAt:
			last = append(last, t)
		}
	}
	if len(stopped) > 0 || mirroring {
		return stopped
	}
	return last
}

// failoverTally sums up the partitions of a mirror's failover that have completed their stop.
type failoverTally struct {
	Loss    history.Loss
	Written int64 // offsets that were appended since the stop
}

// failoverRow describes a mirror's current failover.
type failoverRow struct {
	Topics int `json:"topics"`
	// Pattern selects the topics in a command. It is empty if they are too many to name.
	Pattern    string   `json:"pattern"`
	TimeMillis int64    `json:"timeMs"` // when the last partition became writable; 0 until all have reported that
	Lost       []string `json:"lost"`   // see [history.Loss.Describe]
	RolledBack bool     `json:"rolledBack"`
	Written    int64    `json:"written"` // -1 until all partitions have reported
}

// newFailoverRow returns nil if the mirror has not failed over.
func newFailoverRow(image *metadata.Image, mirror string, t failoverTally) *failoverRow {
	topics := failedOverTopics(image, mirror)
	if len(topics) == 0 {
		return nil
	}
	var patterns []string
	var partitions, reclaimed int
	for _, topic := range topics {
		partitions += len(topic.Partitions)
		if topic.IsReclaimed() {
			reclaimed++
		}
		if len(topics) <= patternTopicsMax {
			patterns = append(patterns, regexp.QuoteMeta(topic.Name))
		}
	}
	row := &failoverRow{
		Topics:     len(topics),
		Pattern:    messages.FormatList(patterns),
		Lost:       history.WithReclaimed(reclaimed, t.Loss.Describe(partitions)),
		RolledBack: t.Loss.RolledBack > 0,
		Written:    -1,
	}
	if t.Loss.Partitions == partitions {
		row.TimeMillis = t.Loss.StoppedAt
		row.Written = t.Written
	}
	return row
}

// stopRequest says who stopped topics.
type stopRequest struct {
	Principal string `json:"principal"` // empty if the request has expired
	Host      string `json:"host"`
}

// stopRequests returns who requested a mirror's current failover. It replays the history, so the page loads it
// only once.
func (c *Console) stopRequests(ctx context.Context, mirror string) ([]stopRequest, error) {
	byTopic := map[string]stopRequest{}
	err := c.withHistory(ctx, mirror, func(h *history.History) error {
		err := h.EmitUnreadEvents(ctx, func(e history.Event) error {
			if e.Kind == messages.AuditStop {
				byTopic[e.Topic] = stopRequest{e.By.Principal, e.By.Host}
			}
			return nil
		})
		if err != nil {
			return err
		}
		return h.CheckMirrorExists()
	})
	out := []stopRequest{}
	for _, t := range failedOverTopics(c.cfg.Metadata.Image(), mirror) {
		if !slices.Contains(out, byTopic[t.Name]) {
			out = append(out, byTopic[t.Name])
		}
	}
	return out, err
}
