// Package logdedup keeps repeated warnings and errors from flooding the log.
//
// [Core] wraps a zap core. It writes the first occurrence of an entry at once. After that it
// writes the latest repeat once a minute, with the count in the field "repeated". An entry that
// has not recurred for a minute counts as new again. Nothing is suppressed while the log level is
// debug.
package logdedup

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/internal/clock"
)

const (
	interval = time.Minute
	// causesMax limits how many distinct log entries are tracked. Entries beyond the limit are
	// logged every time.
	causesMax = 4096
)

// Core is a [zapcore.Core] that suppresses repeats. It is safe for concurrent use.
type Core struct {
	zapcore.Core
	context []zap.Field // fields added through With; they are part of the key that identifies repeats
	table   *causeTable
}

// causeTable tracks the recently logged entries. A Core shares it with the cores that With
// derives.
type causeTable struct {
	clock clock.Clock

	mu     sync.Mutex
	causes map[string]*cause // recently logged entries by causeKey; nil after Close
}

// cause counts the suppressed repeats of one log entry and keeps the latest of them.
type cause struct {
	core      zapcore.Core
	entry     zapcore.Entry
	fields    []zap.Field
	repeats   int
	stopTimer func() bool
}

// New wraps core. The caller must call Close.
func New(core zapcore.Core, c clock.Clock) *Core {
	return &Core{Core: core, table: &causeTable{clock: c, causes: map[string]*cause{}}}
}

// With implements [zapcore.Core].
func (c *Core) With(fields []zap.Field) zapcore.Core {
	return &Core{Core: c.Core.With(fields), context: slices.Concat(c.context, fields), table: c.table}
}

// Check implements [zapcore.Core].
func (c *Core) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	isProblem := e.Level == zap.WarnLevel || e.Level == zap.ErrorLevel
	if isProblem && c.Enabled(e.Level) && !c.Enabled(zap.DebugLevel) {
		return checked.AddCore(e, c)
	}
	return c.Core.Check(e, checked)
}

// Write implements [zapcore.Core].
func (c *Core) Write(e zapcore.Entry, fields []zap.Field) error {
	key := causeKey(e, slices.Concat(c.context, fields))
	t := c.table
	// Copy the values, because the caller may change them before a repeat is logged.
	frozen := make([]zap.Field, 0, len(fields))
	for _, f := range fields {
		if f.Interface != nil {
			f = zap.Any(f.Key, valueOf(f))
		}
		frozen = append(frozen, f)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if known := t.causes[key]; known != nil {
		known.core = c.Core
		known.entry = e
		known.fields = frozen
		known.repeats++
		return nil
	}
	if t.causes != nil && len(t.causes) < causesMax {
		t.suppressLocked(key)
	}
	return c.Core.Write(e, fields)
}

// Close logs the repeat counts that are still pending and ends suppression. It may be called
// twice.
func (c *Core) Close() {
	t := c.table
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, known := range t.causes {
		known.stopTimer()
		known.flushRepeats(t.clock.Now())
	}
	t.causes = nil
}

// suppressLocked suppresses the log entries with the given key for one interval. If any entry was
// suppressed by the end of the interval, it logs their count and starts another interval.
func (t *causeTable) suppressLocked(key string) {
	t.causes[key] = &cause{stopTimer: t.clock.AfterFunc(interval, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		known := t.causes[key]
		delete(t.causes, key)
		if known != nil && known.flushRepeats(t.clock.Now()) {
			t.suppressLocked(key)
		}
	})}
}

// flushRepeats logs the latest suppressed entry with the number of repeats. It returns false if
// nothing was suppressed.
func (c *cause) flushRepeats(now time.Time) bool {
	if c.repeats == 0 {
		return false
	}
	c.fields = append(c.fields, zap.Int("repeated", c.repeats), zap.Time("last_seen", c.entry.Time))
	c.entry.Time = now
	_ = c.core.Write(c.entry, c.fields) // there is nowhere to report a logging failure
	return true
}

// numbers matches ports, offsets and durations, but not the digits in a word like "eu1".
var numbers = regexp.MustCompile(`\b\d[\d.hmsµn]*`)

// causeKey returns a key that is the same for log entries that count as repeats of each other. It
// ignores times, durations and retry counters. For an entry with an error, it also ignores
// partition numbers and numbers in the error text, so that one failure that affects many
// partitions is logged once. Other entries, such as truncations, are logged for each partition.
func causeKey(e zapcore.Entry, fields []zap.Field) string {
	hasError := slices.ContainsFunc(fields, isError)
	var key strings.Builder
	fmt.Fprint(&key, e.Level, " ", e.LoggerName, " ", e.Message)
	for _, f := range fields {
		value := fmt.Sprint(valueOf(f))
		switch {
		case f.Type == zapcore.DurationType, f.Type == zapcore.TimeType, f.Key == "attempt", f.Key == "number":
			continue
		case isError(f), hasError &&
			slices.Contains([]string{"partition", "partitions", "topic_partition", "replica", "shard"}, f.Key):
			value = numbers.ReplaceAllString(value, "#")
		}
		fmt.Fprintf(&key, " %s=%q", f.Key, value)
	}
	return key.String()
}

// isError reports whether a log field holds an error, either as an error value or as text.
func isError(f zap.Field) bool {
	return f.Type == zapcore.ErrorType || slices.Contains([]string{"error", "error_message", "why", "text"}, f.Key)
}

func valueOf(f zap.Field) any {
	enc := zapcore.NewMapObjectEncoder()
	f.AddTo(enc)
	return enc.Fields[f.Key]
}
