package timefmt

import (
	"fmt"
	"strconv"
	"time"
)

// Moment is a time that an operator has entered.
type Moment struct {
	time.Time
	// Relative means that it was entered as a duration before now, which another machine can apply to its own clock.
	Relative bool
}

// unixMillisMin is in 1973. A smaller number is more likely a duration without its unit, or Unix seconds.
const unixMillisMin = 100_000_000_000

// Parse reads a time in one of these forms, and otherwise returns an error that lists them:
//
//   - "14:05" or "14:05:30" is the latest occurrence of that time of day, in the time zone of now.
//   - "20m" or "1h30m" is that long before now.
//   - "2026-03-01T14:05:00Z" is in RFC 3339 format.
//   - "1772373900000" is in Unix milliseconds.
//
// The last two can be in the future. No result is before 1970, because Kafka gives negative timestamps other meanings.
func Parse(text string, now time.Time) (Moment, error) {
	if m, ok := parse(text, now); ok && m.UnixMilli() >= 0 {
		return m, nil
	}
	return Moment{}, fmt.Errorf("%q is not a time such as 14:05, 20m (ago), %s or Unix milliseconds", text, Time(now))
}

func parse(text string, now time.Time) (_ Moment, ok bool) {
	if millis, err := strconv.ParseInt(text, 10, 64); err == nil {
		return Moment{Time: time.UnixMilli(millis)}, millis >= unixMillisMin
	}
	if ago, err := time.ParseDuration(text); err == nil {
		return Moment{Time: now.Add(-ago), Relative: true}, ago >= 0
	}
	for _, layout := range []string{time.TimeOnly, "15:04"} {
		if t, err := time.Parse(layout, text); err == nil {
			at := time.Date(now.Year(), now.Month(), now.Day(), t.Hour(), t.Minute(), t.Second(), 0, now.Location())
			if at.After(now) {
				at = at.AddDate(0, 0, -1)
			}
			return Moment{Time: at}, true
		}
	}
	at, err := time.Parse(time.RFC3339, text)
	return Moment{Time: at}, err == nil
}
