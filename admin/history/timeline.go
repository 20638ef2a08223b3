package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"kagami/messages"
)

// relatedMillis is how soon an event must follow an incident to be counted as part of it, unless its cause
// links the two.
const relatedMillis = 30_000

// Incidents reads both logs and returns the mirror's incidents, oldest first. Every event belongs to exactly
// one. If each is not nil, it receives every event in order, with the ID of its incident.
func (h *History) Incidents(ctx context.Context, each func(e Event, incident string)) ([]Incident, error) {
	t := newTimeline(each)
	err := h.EmitUnreadEvents(ctx, func(e Event) error { t.add(e); return nil })
	if err != nil {
		return nil, err
	}
	return t.finish(), nil
}

// timeline decides which incident an event belongs to. A request begins an incident, which the transitions
// that it causes join. Other events join a recent incident of the same name, or begin one.
type timeline struct {
	each      func(Event, string)
	incidents []*folding
	batch     []Event // of one metadata batch, which has a single requester

	byName     map[string]*folding // the latest incident of each name
	request    *folding            // the latest start, pause, resume or stop
	byTopic    map[string]*folding // the same for each topic
	partitions map[messages.TopicPartition]membership
}

// membership is the latest incident of a partition.
type membership struct {
	incident  *folding
	settledAt int64 // when the partition reached a lasting state, or 0 until then
}

func newTimeline(each func(Event, string)) *timeline {
	return &timeline{each: each, byName: map[string]*folding{}, byTopic: map[string]*folding{}, partitions: map[messages.TopicPartition]membership{}}
}

func (t *timeline) add(e Event) {
	if len(t.batch) > 0 && (e.Log != LogMetadata || e.Offset != t.batch[0].Offset) {
		t.addBatch()
	}
	switch {
	case e.Log == LogMetadata:
		t.batch = append(t.batch, e)
	case e.Partition >= 0:
		t.addPartitionEvent(e)
	case e.Kind == KindPoint && t.request != nil && t.request.desired == messages.DesiredStopped && e.Millis-t.request.end <= relatedMillis:
		t.put(t.request, e, true)
	default:
		t.put(t.incidentFor(e), e, false)
	}
}

func (t *timeline) finish() []Incident {
	t.addBatch()
	out := make([]Incident, len(t.incidents))
	for i, f := range t.incidents {
		out[i] = f.finish()
	}
	return out
}

func (t *timeline) put(f *folding, e Event, aftereffect bool) {
	f.add(e, aftereffect)
	if t.each != nil {
		t.each(e, f.ID)
	}
}

// leadingKinds are the events that name a batch of several kinds, by priority.
var leadingKinds = []Kind{KindCreated, KindDeleted, KindStop, KindStart, KindPause, KindResume, KindReturn, KindRetired, KindTopicDeleted}

// addBatch adds the events of a metadata batch to the incident of its most significant event.
func (t *timeline) addBatch() {
	events := t.batch
	t.batch = nil
	if len(events) == 0 {
		return
	}
	lead := events[0]
	for _, kind := range slices.Backward(leadingKinds) {
		if i := slices.IndexFunc(events, func(e Event) bool { return e.Kind == kind }); i >= 0 {
			lead = events[i]
		}
	}
	var shared *folding
	for _, e := range events {
		switch {
		case e.Kind == KindReturn, e.Kind == KindTarget:
			t.put(t.incidentFor(e), e, false)
		case e.Kind == KindLeader && lead.Kind == KindLeader:
			t.addPartitionEvent(e)
		default:
			if shared == nil {
				shared = t.incidentFor(lead)
			}
			if desiredBy[e.Kind] != 0 || e.Kind == KindPartitionsAdded {
				t.byTopic[e.Topic] = shared
			}
			shared.requested += e.stopping
			t.put(shared, e, false)
		}
	}
}

// desiredBy has the state that each kind of request asks for. Other kinds yield 0.
var desiredBy = map[Kind]messages.Desired{
	KindStart: messages.DesiredActive, KindResume: messages.DesiredActive, KindPause: messages.DesiredPaused, KindStop: messages.DesiredStopped,
}

// requestBehind returns the kind of request that a transition carries out, or "" if it has another cause.
func requestBehind(e Event) Kind {
	switch {
	case e.Kind != KindTransition:
		return ""
	case e.To == messages.StateStopping.String(), e.To == messages.StateStopped.String():
		return KindStop
	case !strings.HasPrefix(e.Cause, "desired "):
		return ""
	case e.To == messages.StatePausing.String():
		return KindPause
	case e.To == messages.StateMirroring.String():
		return KindResume
	case e.To == messages.StateLogTruncation.String():
		return KindStart
	}
	return ""
}

func (t *timeline) addPartitionEvent(e Event) {
	m, aftereffect := t.partitions[e.topicPartition()], false
	switch kind, f := requestBehind(e), t.byTopic[e.Topic]; {
	case kind != "":
		if f == nil || cmp.Or(f.desired, messages.DesiredActive) != desiredBy[kind] { // the metadata log lacks the request
			request := e
			request.Kind, request.By = kind, messages.Requester{}
			f = t.incidentFor(request)
			t.byTopic[e.Topic] = f
		}
		m = membership{incident: f}
	case isUncleanElection(e):
		t.put(t.incidentFor(e), e, false)
		return
	case e.Kind == KindLeader && f != nil && m.incident != f && e.Millis-f.end <= relatedMillis:
		t.put(f, e, true) // a start raises the epochs of all partitions before some of them have moved
		return
	case m.incident != nil && m.settledAt == 0:
	case m.incident != nil && e.Millis-m.settledAt <= relatedMillis && !e.Failed() && e.Gap == nil:
		aftereffect = true
	default:
		m = membership{t.incidentFor(e), e.Millis}
		if e.Kind == KindTransition {
			m.settledAt = 0
		}
	}
	lasting := []string{messages.StateMirroring.String(), messages.StatePaused.String(), messages.StateStopped.String(), messages.StateUnknown.String()}
	if e.Kind == KindTransition && m.settledAt == 0 && slices.Contains(lasting, e.To) {
		m.settledAt = e.Millis
	}
	t.partitions[e.topicPartition()] = m
	t.put(m.incident, e, aftereffect)
}

// incidentFor returns the recent incident that e continues, or else begins one.
func (t *timeline) incidentFor(e Event) *folding {
	name, severity := nameOf(e)
	by, desired, f := messages.Requester{}, desiredBy[e.Kind], t.byName[name]
	if isUser(e.By) {
		by, by.RequestID = e.By, ""
	} else if e.By.RequestID == messages.MirrorsFileRequest {
		by.RequestID = e.By.RequestID
	}
	switch {
	case f == nil, e.Kind == KindSourceLost, e.Kind == KindSourceRegained:
	case e.Kind == KindReturn, e.Kind == KindTarget:
		if begins := e.Partition < 0 && e.From == ""; !begins || f.Millis == e.Millis {
			return f
		}
	case desired != 0 && f != t.request:
	case f.by == by && e.Millis-f.end <= relatedMillis:
		return f
	}
	f = &folding{
		Incident: Incident{
			ID: fmt.Sprintf("%s-%d-%s", e.Log, e.Offset, e.Kind), Time: FormatTime(e.Millis), Millis: e.Millis, Name: name, Title: name, Severity: severity, Mirror: e.Mirror,
		},
		by: by, desired: desired, end: e.Millis, topics: map[string]struct{}{}, states: map[messages.TopicPartition]string{}, about: map[string]subjects{},
	}
	if isUser(e.By) {
		f.By, f.Title = new(requesterJSON(e.By)), name+" by "+quoteIfNeeded(e.By.Principal)
	} else if desired != 0 && e.By.Principal == "" {
		f.Title += " by an unknown user"
	} else if e.By.RequestID == messages.MirrorsFileRequest {
		f.Title += " from the mirrors file"
	}
	t.incidents, t.byName[name] = append(t.incidents, f), f
	if desired != 0 {
		t.request = f
	}
	return f
}

// nameOf returns the name and severity of the incident that an event would begin.
func nameOf(e Event) (string, Severity) {
	switch {
	case isUncleanElection(e):
		return "unclean election", Failure
	case e.Kind == KindStop && e.retiring:
		return "retirement", Notable
	case e.Kind == KindStop:
		return "failover", Notable
	case e.Kind == KindReturn, e.Kind == KindTarget, desiredBy[e.Kind] != 0:
		return string(e.Kind), Notable
	case e.Kind == KindConfigs && !isUser(e.By):
		return "mirror configs", Routine
	case e.Kind == KindCreated, e.Kind == KindDeleted, e.Kind == KindConfigs:
		return "mirror " + e.Summary(), Notable
	case e.Kind == KindSourceLost, e.Kind == KindDamaged:
		return e.Summary(), Failure
	case e.Failed():
		return "partition failure", Failure
	case e.Gap != nil:
		return "gap", Failure
	case e.Truncation != nil:
		return "truncation", Notable
	case e.Kind == KindLeader:
		return "leader change", Routine
	case e.Partition >= 0:
		return "partition update", Routine
	case e.Kind == KindSourceRegained, isUser(e.By):
		return e.Summary(), Notable
	}
	return e.Summary(), Routine
}

func isUncleanElection(e Event) bool {
	return e.Kind == KindLeader && strings.HasPrefix(e.By.RequestID, "unclean-election")
}

// isUser reports whether a requester is known, and is not a node that acts by itself.
func isUser(by messages.Requester) bool {
	return by.Principal != "" && (by.Host != "" || !strings.HasPrefix(by.Principal, "User:node-"))
}
