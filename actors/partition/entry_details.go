package partition

// Work that is repeated finds its quarantine entry by the entry's detail, which the journal brings to every replica.
// Another build may have stored it, so the texts in this file are a format, and must not change.

import (
	"fmt"
	"strings"
	"time"

	"kagami/internal/timefmt"
	"kagami/messages"
)

const unfinishedCopyPrefix = "the unfinished copy"

// unfinishedCopyDetail labels the entry in which a stop sets aside what had been copied again.
func unfinishedCopyDetail(replacedID string) string {
	return unfinishedCopyPrefix + " that a stop has merged with the entry " + replacedID
}

func isUnfinishedCopy(e messages.QuarantineEntry) bool {
	return strings.HasPrefix(e.Detail, unfinishedCopyPrefix)
}

// reversalDetail labels the quarantine entry with a replaced log. Only one that is known to be the source's can be used
// for a refill.
func reversalDetail(r messages.TopicReversal, refills bool) string {
	if refills {
		return fmt.Sprintf("the former target %s has these records, and the log is refilled from here", r.ID)
	}
	return fmt.Sprintf("the former target %s has these records, and they are copied from there", r.ID)
}

func rollbackDetail(stop messages.TopicStop, pointMillis int64) string {
	return fmt.Sprintf("the failover at %s rolled back to the consistent point of %s",
		stopTime(stop), timefmt.Time(time.UnixMilli(pointMillis)))
}

func rewindDetail(stop messages.TopicStop) string {
	return fmt.Sprintf("the failover at %s rewound the topic to %s",
		stopTime(stop), timefmt.Time(time.UnixMilli(stop.RewindTo)))
}

// stopTime has milliseconds, because it identifies the stop's quarantine entries after a crash.
func stopTime(stop messages.TopicStop) string {
	return time.UnixMilli(stop.At).UTC().Format("2006-01-02T15:04:05.000Z")
}
