package messages

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

func TestForwardedCommandRoundTrip(t *testing.T) {
	value := "v"
	commands := []Command{
		CreateTopics{
			Topics: []NewTopic{{
				Name: "t", ID: TopicID{1}, Partitions: 3, ReplicationFactor: -1,
				Assignment: map[int32][]NodeID{0: {1, 2}}, Configs: map[string]*string{"k": &value, "n": nil},
			}}, ValidateOnly: true,
		},
		DeleteTopics{Names: []string{"t", ""}, IDs: []TopicID{{}, {9}}},
		CreatePartitions{Topics: []PartitionCount{{Topic: "t", Count: 4, Assignment: [][]NodeID{{1}}}}, Mirror: true},
		AlterConfigs{
			Resources: []ResourceChange{{
				Type: ResourceTopic, Name: "t", Changes: []ConfigChange{{Name: "k", Op: ConfigAppend, Value: &value}},
			}}, Replace: true, Internal: true, Expect: map[string]string{"a": "b"},
		},
		CreateMirror{Name: "m", Configs: []ConfigChange{{Name: "k"}}},
		ApplyMirror{Name: "m", Configs: map[string]*string{"k": &value, "kept": nil}, DryRun: true},
		DeleteMirror{Name: "m"},
		StartMirrorTopics{
			Mirror: "m", Topics: []MirrorTopic{{Name: "t", ID: TopicID{3}, NumPartitions: 5}}, Include: []string{"a.*"},
			Exclude: []string{"b"},
		},
		StopMirrorTopics{Mirror: "m", Topics: []MirrorTopic{{Name: "t"}}, Patterns: []string{".*"}},
		QuarantineTopics{Mirror: "m", Topics: []MirrorTopic{{Name: "t"}}, AtMillis: 1, Principal: "User:u"},
		PauseMirrorTopics{Mirror: "m", Topics: []MirrorTopic{{Name: "t"}}},
		ResumeMirrorTopics{Mirror: "m", Topics: []MirrorTopic{{Name: "t"}}},
		NoteInitialMirror{Name: "m"},
		UpdateMirrorState{Mirror: "m", Outage: &SourceOutage{}, Started: true},
		UpdateOldSources{Topics: []OldSourceUpdate{{Topic: "t", OldSource: OldSource{Groups: map[string]OffsetSum{}}}}},
		UndoFailover{Start: StartMirrorTopics{Mirror: "dr"}, StoppedAt: map[string]int64{"t": 1}},
		AddRewoundGroups{Topics: map[string]RewoundGroups{"t": {"g"}}},
		UpdateTopicStarts{Topics: []StartUpdate{{Topic: "t", SourceID: TopicID{2}, OffsetsCopied: 7}}},
		BumpLeaderEpochs{Bumps: []EpochBump{{TopicID: TopicID{4}, Partition: 1, MinLeaderEpoch: -1}}},
		AllocateProducerIDs{Count: 10},
		RegisterNode{Node: Node{
			ID: 2, Rack: "r", Incarnation: TopicID{5},
			Endpoints: []Endpoint{{Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "::1", Port: 9}},
		}},
		UnregisterNode{ID: 4},
		AdvanceReassignments{
			Confirmed: []PartitionVersion{{
				Key: PartitionKey{TopicID: TopicID{9}, CreatedAt: 3, Partition: 1}, PartitionEpoch: 2,
			}},
		},
		AlterClientQuotas{
			Entries: []QuotaEntry{{
				Entity: QuotaEntity{
					User: QuotaPart{Set: true, Name: "u"}, ClientID: QuotaPart{Set: true, Default: true},
				}, Values: []QuotaValue{{Key: QuotaProduceRate, Value: new(1.5)}, {Key: QuotaFetchRate}},
			}}, ValidateOnly: true,
		},
		UpdateFeatures{
			Updates: []FeatureUpdate{{Name: MirrorVersionFeature, Level: 1, Type: FeatureUpgrade}}, ValidateOnly: true,
		},
		ElectLeaders{Elections: []Election{{TopicID: TopicID{8}, Partition: 1, Node: 2}}},
		ReassignPartitions{
			Changes: []Reassignment{{
				TopicID: TopicID{9}, Partition: 1, Replicas: []NodeID{1, 2}, InSync: []NodeID{1}, Resize: true,
			}},
		},
		CreateACLs{
			Entries: []ACL{{
				Type: ACLTopic, Pattern: ACLPrefixed, Name: "t", Principal: "User:a", Host: "*", Operation: ACLRead,
				Permission: ACLDeny,
			}},
		},
		FollowACLs{
			Mirror: "m", Expect: map[string]string{"k": "v"},
			Changes: []ACLChange{{
				ACL: ACL{
					Type: ACLGroup, Pattern: ACLLiteral, Name: "g", Principal: "User:a", Host: "*", Operation: ACLRead,
					Permission: ACLAllow,
				}, Gone: true,
			}},
		},
		FollowSettings{
			Mirror: "m", FailedOver: 1<<63 + 1, Changes: []SettingChange{{
				Setting: CredentialSetting("u", ScramSHA256),
				Value:   SettingValue{Credential: ScramCredential{Salt: []byte{1}}},
			}},
		},
		DeleteACLs{
			Filters: []ACLFilter{{
				Type: ACLTopic, Pattern: ACLPatternMatch, Name: &value, Operation: ACLAny, Permission: ACLPermissionAny,
			}},
		},
		StartTarget{Target: Target{Mirror: "dr", ID: "1"}, Settings: map[string]string{"guest.port": "1"}},
		ChangeTarget{
			Mirror: "dr", ID: "1", IfRevision: new(0), Topics: []TargetTopic{},
			Copies: []CopyChange{{TargetCopy: TargetCopy{ACL: ACL{Name: "t"}}, State: CopyKept}},
		},
		ReverseMirror{Mirror: "dr", TargetID: "1", SourceIDs: map[string]TopicID{"t": {1}}},
		RecordAuditEvents{Mirror: "dr", Events: []AuditEvent{{Key: "k", Changes: []AuditChange{{Kind: AuditStop}}}}},
		ReleaseAuditEvents{Mirror: "dr", Through: 7},
		ReclaimTopics{Mirror: "dr", Topics: []string{"t"}},
		MirrorReturned{Mirror: "dr", ReturnID: "1", Topics: []string{"t"}},
		AlterScram{
			Changes: []ScramChange{{
				User: "u", Mechanism: ScramSHA512,
				Set: ScramCredential{Salt: []byte{1}, StoredKey: []byte{2}, ServerKey: []byte{3}, Iterations: 4096},
			}}, OnlyFirst: true,
		},
		PlaceLeaders{
			Live:    []NodeID{1},
			Behind:  map[NodeID][]PartitionKey{1: {{TopicID: TopicID{6}, CreatedAt: 7, Partition: 8}}},
			Lagging: []NodeID{2}, Back: 1, Max: 2,
		},
	}
	names := map[string]bool{}
	for _, c := range commands {
		names[reflect.TypeOf(c).Name()] = true
		sent := ForwardedCommand{From: 3, Who: Requester{Principal: "User:a", ClientID: "c"}, Command: c}
		b, err := json.Marshal(sent)
		require.NoError(t, err)
		var got ForwardedCommand
		err = json.Unmarshal(b, &got)
		require.NoError(t, err)
		if d := cmp.Diff(sent, got); d != "" {
			t.Errorf("%T (-sent +got):\n%s", c, d)
		}
	}
	for name := range commandDecoders() {
		require.True(t, names[name], "command %s has no test case", name)
	}
	for _, bad := range []string{
		"", "{}", `{"Name":"Unheard","Command":{}}`, `{"Name":"DeleteMirror","Command":{"Name":"m","Newer":1}}`,
		`{"Name":"DeleteMirror","Command":{},"Newer":1}`,
	} {
		err := new(ForwardedCommand).UnmarshalJSON([]byte(bad))
		require.ErrorIs(t, err, ErrUnsupportedVersion, bad)
	}
}
