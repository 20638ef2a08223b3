package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"kagami/fsm"
	"kagami/messages"
)

// relatedMillis is how soon an event must follow an incident to be counted as part of it, unless its cause
// links the two.
const relatedMillis = 30_000

// invocationPauseMillisMax is the longest time between the requests of one command. It keeps a client from hiding a
// request in an old incident.
const invocationPauseMillisMax = 3_600_000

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
	batch     []Event // of one audit event

	byName     map[string]*folding // the latest incident of each name
	request    *folding            // the latest start, pause, resume or stop
	byTopic    map[string]*folding // the same for each topic
	partitions map[messages.TopicPartition]membership

	deletion  *folding // the latest of the mirror
	byCommand map[commandKey]*folding
	// byRequest keeps a request for the partitions that carry it out only after the next one has arrived.
	byRequest map[topicRequest]*folding
	// additions has the latest incident that has added partitions to each topic since its stop.
	additions map[string]addition
	// byGuest has the latest incident that has given work to the target or the return, by the kind of their events.
	byGuest  map[Kind]*folding
	goals    goals
	removals removals
}

type topicRequest struct {
	topic   string
	desired messages.Desired
}

// addition describes partitions that were added to a stopped topic. They pass through STOPPING and STOPPED, although
// they are not part of the stop.
type addition struct {
	incident *folding
	first    int32 // the lowest partition number that was added
}

// membership is the latest incident of a partition.
type membership struct {
	incident  *folding
	settledAt int64 // when the partition reached a lasting state, or 0 until then
}

func newTimeline(each func(Event, string)) *timeline {
	return &timeline{
		each: each, byName: map[string]*folding{}, byTopic: map[string]*folding{},
		partitions: map[messages.TopicPartition]membership{}, byCommand: map[commandKey]*folding{},
		byRequest: map[topicRequest]*folding{}, byGuest: map[Kind]*folding{}, removals: newRemovals(),
		additions: map[string]addition{},
		goals:     goals{open: map[goal]*folding{}, states: map[messages.TopicPartition]string{}},
	}
}

func (t *timeline) add(e Event) {
	if len(t.batch) > 0 && (e.Log != LogMetadata || e.Offset != t.batch[0].Offset) {
		t.addBatch()
	}
	followsStop := t.request != nil && t.request.desired == messages.DesiredStopped &&
		e.Millis-t.request.end <= relatedMillis
	switch {
	case e.Log == LogMetadata:
		t.batch = append(t.batch, e)
	case e.Partition >= 0:
		t.addPartitionEvent(e)
	case e.Kind == KindTombstone && t.deletion != nil:
		t.put(t.deletion, e, true)
	case e.Kind == KindPoint && followsStop:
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
	t.goals.add(f, e)
	t.removals.add(f, e)
	if t.each != nil {
		t.each(e, f.ID)
	}
}

// leadingKinds are the events that name a batch of several kinds, by priority.
var leadingKinds = []Kind{
	KindCommand, messages.AuditCreated, messages.AuditDeleted, messages.AuditStop, messages.AuditStart,
	messages.AuditPause,
	messages.AuditResume, messages.AuditRetired, messages.AuditTopicDeleted, messages.AuditReturn, messages.AuditTarget,
}

// addBatch adds the changes of an audit event to the incident of its command, or else to the one whose work they
// continue, or else to that of the most significant one.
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
	shared := t.commandFor(lead)
	for _, e := range events {
		if e.Kind == messages.AuditLeader && lead.Kind == messages.AuditLeader {
			t.addPartitionEvent(e)
			continue
		}
		if shared == nil && isAboutCost(e) {
			t.addRemoval(e)
			continue
		}
		if f := t.continuedBy(e); f != nil {
			t.put(f, e, false)
			continue
		}
		if shared == nil {
			shared = t.incidentFor(lead)
		}
		t.noteRequest(shared, e)
		t.put(shared, e, false)
	}
}

// addRemoval adds a removal or a comparison to the incident that has caused it, or else to one of its own.
func (t *timeline) addRemoval(e Event) {
	if f := t.removals.incidentOf(e); f != nil {
		t.put(f, e, true)
	} else {
		t.put(t.incidentFor(e), e, false)
	}
}

// commandFor returns the incident of the command that e comes from, or nil.
func (t *timeline) commandFor(e Event) *folding {
	key, ok := keyOf(e)
	if !ok {
		return nil
	}
	if f := t.byCommand[key]; f == nil || (e.Command != nil && e.Millis-f.end > invocationPauseMillisMax) {
		t.byCommand[key] = t.begin(e)
	}
	return t.byCommand[key]
}

// continuedBy returns the incident for which a node has changed the target or the return, or nil.
func (t *timeline) continuedBy(e Event) *folding {
	switch {
	case e.By.IsOperator():
		return nil
	case isPromotion(e):
		f := t.incidentFor(e)
		t.byGuest[messages.AuditTarget] = f
		return f
	case e.change.OfReturn:
		return t.byGuest[messages.AuditReturn]
	case e.Kind == messages.AuditHandover:
		return t.byRequest[topicRequest{e.Topic, messages.DesiredStopped}]
	}
	return t.byGuest[e.Kind]
}

// noteRequest remembers the work that an event of the incident f begins.
func (t *timeline) noteRequest(f *folding, e Event) {
	desired := desiredBy[e.Kind]
	if desired != 0 {
		f.desired = desired
		t.request = f
		delete(t.additions, e.Topic)
	} else if e.Kind == messages.AuditPartitionsAdded {
		desired = messages.DesiredActive
		if was := e.change.Was; was != nil && was.Desired == messages.DesiredStopped {
			t.additions[e.Topic] = addition{f, cmp.Or(t.additions[e.Topic].first, was.Partitions)}
		}
	}
	if desired != 0 {
		t.byTopic[e.Topic] = f
		t.byRequest[topicRequest{e.Topic, desired}] = f
	}
	if e.Kind == messages.AuditStop {
		f.requested += int(e.change.Partitions)
		f.stopped++
		if e.change.WasDeleted {
			f.deleted = append(f.deleted, e.Topic)
		}
	}
	if e.Kind == messages.AuditDeleted {
		t.deletion = f
	}
	if e.change.Moves {
		t.byGuest[messages.AuditTarget] = f
	}
	isGuest := e.Kind == messages.AuditTarget || e.Kind == messages.AuditReturn
	if isGuest && (e.From != e.To || f.Name == string(messages.ActionSwitchover)) {
		t.byGuest[e.Kind] = f
	}
}

// desiredBy has the state that each kind of request asks for. Other kinds yield 0.
var desiredBy = map[Kind]messages.Desired{
	messages.AuditStart: messages.DesiredActive, messages.AuditResume: messages.DesiredActive,
	messages.AuditPause: messages.DesiredPaused, messages.AuditStop: messages.DesiredStopped,
}

// requestBehind returns the kind of request that a transition carries out, or "" if it has another cause.
func requestBehind(e Event) Kind {
	switch {
	case e.Kind != KindTransition:
		return ""
	case e.To == messages.StateStopping.String(), e.To == messages.StateStopped.String():
		return messages.AuditStop
	case !fsm.StoredCause(e.Cause).FollowsDesiredState():
		return ""
	case e.To == messages.StatePausing.String():
		return messages.AuditPause
	case e.To == messages.StateMirroring.String():
		return messages.AuditResume
	case e.To == messages.StateLogTruncation.String():
		return messages.AuditStart
	}
	return ""
}

func (t *timeline) addPartitionEvent(e Event) {
	m := t.partitions[e.topicPartition()]
	aftereffect := false
	hasNewLeader := e.Kind == messages.AuditLeader && e.From != ""
	deletion := t.removals.latest[topicCause{e.Topic, byDeletion}]
	added, hasGrown := t.additions[e.Topic]
	switch kind, f := requestBehind(e), t.byTopic[e.Topic]; {
	case e.Command != nil:
		m = membership{incident: t.commandFor(e)}
		if stop := t.byRequest[topicRequest{e.Topic, messages.DesiredStopped}]; stop != nil &&
			kind == messages.AuditStop {
			t.put(m.incident, e, false) // the rest belongs to the stop that it retries
			return
		}
	case kind == messages.AuditStop && hasGrown && e.Partition >= added.first:
		m = membership{incident: added.incident}
	case kind != "":
		f = t.byRequest[topicRequest{e.Topic, desiredBy[kind]}]
		if f == nil { // the request has expired, or an earlier build has not kept it
			request := e
			request.Kind = kind
			request.By = messages.Requester{}
			f = t.incidentFor(request)
			t.noteRequest(f, request)
		}
		m = membership{incident: f}
	case isUncleanElection(e):
		t.put(t.incidentFor(e), e, false)
		return
	case e.Kind == KindLastEpochDeleted && deletion != nil:
		t.put(deletion, e, true)
		return
	case hasNewLeader && m.settledAt != 0: // no request moves a leader
		m = membership{t.incidentFor(e), e.Millis}
	case e.Kind == messages.AuditLeader && f != nil && m.incident != f && e.Millis-f.end <= relatedMillis:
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
	lasting := []string{
		messages.StateMirroring.String(), messages.StatePaused.String(), messages.StateStopped.String(),
		messages.StateUnknown.String(),
	}
	if e.Kind == KindTransition && m.settledAt == 0 && slices.Contains(lasting, e.To) {
		m.settledAt = e.Millis
	}
	t.partitions[e.topicPartition()] = m
	t.put(m.incident, e, aftereffect)
}

// incidentFor returns the recent incident that e continues, or else begins one.
func (t *timeline) incidentFor(e Event) *folding {
	name, _ := nameOf(e)
	switch f := t.byName[name]; {
	case f == nil, e.Kind == messages.AuditSourceLost, e.Kind == messages.AuditSourceRegained:
	case e.Kind == messages.AuditTargetLost, e.Kind == messages.AuditTargetRegained:
	case desiredBy[e.Kind] != 0 && f != t.request:
	case f.by == senderOf(e) && e.Millis-f.end <= relatedMillis:
		return f
	}
	t.byName[name] = t.begin(e)
	return t.byName[name]
}

// senderOf returns what the requests of one user have in common. It is the same for all nodes.
func senderOf(e Event) messages.Requester {
	if !e.By.IsUser() {
		return messages.Requester{}
	}
	return messages.Requester{Principal: e.By.Principal, ClientID: e.By.ClientID, Host: e.By.Host}
}

// begin returns a new incident whose first event is to be e.
func (t *timeline) begin(e Event) *folding {
	name, severity := nameOf(e)
	f := &folding{
		Incident: Incident{
			ID: fmt.Sprintf("%s-%d-%s", e.Log, e.Offset, e.Kind), Time: FormatTime(e.Millis), Millis: e.Millis,
			Name: name, Title: name, Severity: severity, Mirror: e.Mirror,
		},
		by: senderOf(e), end: e.Millis,
		topics: map[string]struct{}{}, states: map[messages.TopicPartition]string{}, about: map[string]subjects{},
	}
	switch {
	case isPromotion(e), desiredBy[e.Kind] != 0 && e.By.Principal == "":
		f.Title += " by an unknown user"
	case e.By.IsUser():
		f.By = toRequesterJSON(e.By)
		f.Title += " by " + quoteIfNeeded(e.By.Principal)
	case e.By.RequestID == messages.MirrorsFileRequest:
		f.Title += " from the mirrors file"
	case e.By.RequestID == messages.MirrorFromRequest:
		f.Title += " for --mirror-from"
	}
	t.incidents = append(t.incidents, f)
	return f
}

// nameOf returns the name and severity of the incident that an event would begin.
func nameOf(e Event) (string, Severity) {
	switch {
	case isUncleanElection(e):
		return "unclean election", Failure
	case e.Command != nil:
		return e.Command.Name, Notable
	case isPromotion(e):
		return "promotion", Notable
	case e.Removed != nil:
		return nameOfRemoval(*e.Removed)
	case e.Kind == messages.AuditReturn, e.Kind == messages.AuditTarget, desiredBy[e.Kind] != 0:
		return string(e.Kind), Notable
	case e.Kind == messages.AuditConfigs && !e.By.IsUser():
		return "mirror configs", Routine
	case e.Kind == messages.AuditCreated, e.Kind == messages.AuditDeleted, e.Kind == messages.AuditConfigs:
		return "mirror " + e.Summary(), Notable
	case e.Kind == messages.AuditSourceLost, e.Kind == messages.AuditTargetLost, e.Kind == KindDamaged:
		return e.Summary(), Failure
	case e.Failed():
		return "partition failure", Failure
	case e.Gap != nil:
		return "gap", Failure
	case e.Truncation != nil:
		return "truncation", Notable
	case e.Kind == messages.AuditLeader:
		return "leader change", Routine
	case e.Partition >= 0:
		return "partition update", Routine
	case e.Kind == messages.AuditSourceRegained, e.Kind == messages.AuditTargetRegained, e.By.IsUser():
		return e.Summary(), Notable
	}
	return e.Summary(), Routine
}

func isUncleanElection(e Event) bool {
	return e.Kind == messages.AuditLeader && e.By.IsUncleanElection()
}

func isPromotion(e Event) bool {
	return e.Kind == messages.AuditHandover && e.To == string(messages.TargetPromoted)
}
