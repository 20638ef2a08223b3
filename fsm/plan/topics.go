package plan

import (
	"fmt"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
)

// Topic is a topic that the target is to get.
type Topic struct {
	Name       string
	Partitions int32
	// MinISR is the min.insync.replicas that it gets on the target. SourceMinISR is the source's, or 0.
	MinISR, SourceMinISR int
	Err                  string // why it cannot be created, grown or described

	// ReplicationFactor and Unsupported, the configs that the target does not know, apply if the topic is created.
	ReplicationFactor int16
	Unsupported       []string

	// There has the partitions that the target has. The remaining fields apply only if it has some.
	There       []Partition
	Unconfirmed bool // the operation is about to start, and the operator has not seen the topic in a plan
	Tiered      bool
	Replace     bool // it is quarantined and deleted instead of being adopted
	Locked      bool
	InUse       bool // its applications have yet to move away from the target, so the plan is a rehearsal
	Moved       bool // its applications have moved away from the target
	WasFed      bool // this mirror has fed it and left it locked, so it has no records of its own
	Known       bool // its ID or its history shows that it is the same topic
	// ConfigChanges describes the configs that change. DeletingConfig names one that then deletes more records.
	ConfigChanges  []string
	DeletingConfig string
	// KeptConfigs describes the configs that stay in a return, although they delete or reject more than this cluster's.
	KeptConfigs []string
	// Lacked says why the standby lacked records of the target when the applications moved, or is 0.
	Lacked messages.LossCause
	// ShorterLimit names a retention limit that is not copied, and is lower on this cluster or its source.
	ShorterLimit string
	Log          Log
	Clients      Clients
}

// Partition is the state of a partition on the target.
type Partition struct {
	// Hosts has the replicas that stay, apart from this mirror's guest. InSync has those of them in the ISR.
	Hosts, InSync []int32
	OtherGuests   []int32
	Leaderless    bool
	Reassigning   bool // replicas are being added or removed, or this mirror's guest is still one of them
}

func (s *Survey) topicsThat(match func(*Topic) bool) (names []string) {
	for _, t := range s.Topics {
		if match(t) {
			names = append(names, t.Name)
		}
	}
	return names
}

// Admits reports whether a topic can be part of the operation, whatever its records. If not, the survey has a refusal,
// and the topic's logs need not be compared.
func (s *Survey) Admits(t *Topic) bool {
	j := &judge{Survey: s}
	j.suitability(t)
	return !s.isDenied(t) && !slices.ContainsFunc(j.found, func(f Finding) bool { return f.Level == Refusal })
}

func (s *Survey) isDenied(t *Topic) bool {
	return slices.ContainsFunc(s.Cluster.DeniedTopics, func(d Denial) bool {
		_, found := slices.BinarySearch(d.Topics, t.Name)
		return found
	})
}

func (j *judge) suitability(t *Topic) {
	refuse := func(kind Kind, format string, args ...any) {
		j.addf(kind, "topic %s cannot be adopted, because %s", t.Name, fmt.Sprintf(format, args...))
	}
	fed := slices.IndexFunc(t.There, func(p Partition) bool { return len(p.OtherGuests) > 0 })
	leaderless := slices.IndexFunc(t.There, func(p Partition) bool { return p.Leaderless })
	moving := slices.IndexFunc(t.There, func(p Partition) bool { return p.Reassigning })

	switch {
	case j.isDenied(t): // the permissions have their own refusal
	case t.Err != "":
		j.addf(KindTopicRejected, "topic %s: %s", t.Name, t.Err)
	case t.Unconfirmed:
		refuse(KindUnconfirmed, "that needs a plan that an operator has confirmed; run kagami target add")
	case len(t.There) > int(t.Partitions) && !t.Replace:
		refuse(KindMorePartitions, "it has %d partitions on the target and %d on %s; add the missing ones on %[3]s "+
			"with kafka-topics.sh --alter, or %s", len(t.There), t.Partitions, j.origin(), replaceAdvice(t.Name))
	case t.Tiered && !t.Replace:
		refuse(KindTiered, "it uses tiered storage on the target, whose remote segments cannot be truncated; %s",
			replaceAdvice(t.Name))
	case fed >= 0:
		refuse(KindOtherGuest, "it is fed by the guest %d of another mirror; "+
			"remove that target, or promote it if its Kagami is lost", t.There[fed].OtherGuests[0])
	case leaderless >= 0:
		refuse(KindNoLeader, "its partition %d has no leader on the target; start one of the brokers %v, "+
			"or run an unclean leader election if all of them are running", leaderless, t.There[leaderless].Hosts)
	case moving >= 0:
		j.addf(KindReassigning,
			"topic %s is being reassigned on the target, or still has an earlier guest as a replica; "+
				"its partition %d is settled once it has only the replicas %v", t.Name, moving, t.There[moving].Hosts)
	}
}

// origin names the cluster on which the applications run.
func (j *judge) origin() string {
	if j.Operation == Return {
		return "Kagami"
	}
	return "the source"
}

func (t *Topic) isUnderMinISR() bool {
	return slices.ContainsFunc(t.There, func(p Partition) bool { return len(p.InSync) < min(t.MinISR, len(p.Hosts)) })
}

func (t *Topic) isOnlyDegraded() bool {
	lacksReplica := func(p Partition) bool { return len(p.InSync) < len(p.Hosts) }
	return slices.ContainsFunc(t.There, lacksReplica) && !t.isUnderMinISR()
}

func (j *judge) topics() {
	for _, t := range j.Topics {
		j.suitability(t)
		for _, key := range t.Unsupported {
			j.addf(KindTopicChanges, "topic %s is created without %s, which the target does not support", t.Name, key)
		}
		if n := len(t.There); 0 < n && n < int(t.Partitions) && !t.Replace {
			j.addf(KindTopicChanges, "topic %s grows from %d to %d partitions on the target, which cannot be undone",
				t.Name, n, t.Partitions)
		}
		j.configs(t)
	}

	j.addTopics(KindUnderMinISR, j.topicsThat((*Topic).isUnderMinISR), "these topics have fewer in-sync replicas on "+
		"the target than their min.insync.replicas, so they cannot move there until its brokers have caught up")
	j.addTopics(KindReplicaBehind, j.topicsThat((*Topic).isOnlyDegraded),
		"these topics have replicas outside the ISR on the target, which truncate and catch up when they return")
	j.newTopics()
}

func (j *judge) configs(t *Topic) {
	kind := KindTopicChanges
	harm := ""
	if t.DeletingConfig != "" {
		kind = KindKeepsLess
		harm = "; with that " + t.DeletingConfig + ", the target removes records that it keeps now"
	}
	if len(t.ConfigChanges) > 0 {
		j.addf(kind, "topic %s gets %s's configs, which changes %s%s",
			t.Name, j.origin(), strings.Join(t.ConfigChanges, ", "), harm)
	}
	if len(t.KeptConfigs) > 0 {
		j.addf(KindTopicChanges, "topic %s keeps configs with which the target deletes or rejects records that "+
			"Kagami keeps: %s", t.Name, strings.Join(t.KeptConfigs, ", "))
	}
}

func (j *judge) newTopics() {
	var otherMinISR, withoutSpare, underMinISR []string
	var replicas int16
	for _, t := range j.Topics {
		if len(t.There) > 0 {
			continue
		}
		replicas = t.ReplicationFactor
		if t.SourceMinISR != 0 && t.SourceMinISR != t.MinISR {
			otherMinISR = append(otherMinISR, fmt.Sprintf("%s (%d instead of %d)", t.Name, t.MinISR, t.SourceMinISR))
		}
		if min(t.MinISR, int(replicas)) > j.Cluster.Hosts && t.Err == "" {
			underMinISR = append(underMinISR, t.Name)
		}
		if t.MinISR >= int(replicas) && j.Cluster.Hosts > 1 {
			withoutSpare = append(withoutSpare, t.Name)
		}
	}

	if len(otherMinISR) > 0 {
		j.addf(KindTopicChanges, "these topics keep the target's default %s, because the source's is lower, "+
			"or would not let %s lose one: %s",
			config.MinInsyncReplicas, plural.Count(replicas, "replica"), messages.ShortList(otherMinISR))
	}
	j.addTopics(KindUnderMinISR, underMinISR, "the target has fewer running brokers than the min.insync.replicas of "+
		"these topics, so they cannot move there; start its other brokers, or unregister those that are gone")
	j.addTopics(KindNoSpareReplica, withoutSpare, fmt.Sprintf("these topics need every replica on the target (%d) to "+
		"reach their %s, so a failover waits while one of those brokers is down; "+
		"use a higher --replication-factor or a lower minimum", replicas, config.MinInsyncReplicas))
}
