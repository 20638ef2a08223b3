package controller

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func namedUser(name string) messages.QuotaEntity {
	return messages.QuotaEntity{User: messages.QuotaPart{Set: true, Name: name}}
}

func TestClientQuotasAreValidatedAndStored(t *testing.T) {
	w := newFixture(t)
	set := func(e messages.QuotaEntity, key string, value *float64) messages.AlterClientQuotas {
		return messages.AlterClientQuotas{
			Entries: []messages.QuotaEntry{{Entity: e, Values: []messages.QuotaValue{{Key: key, Value: value}}}},
		}
	}
	w.mustRun(set(namedUser("u"), messages.QuotaProduceRate, new(1000.0)))
	w.mustRun(set(namedUser("u"), messages.QuotaRequests, new(50.5)))
	require.Equal(t, map[string]float64{messages.QuotaProduceRate: 1000, messages.QuotaRequests: 50.5},
		w.img.QuotaOf(namedUser("u")))
	before := w.img.Offset()
	w.mustRun(set(namedUser("u"), messages.QuotaProduceRate, new(1000.0)))
	require.Equal(t, before, w.img.Offset(), "nothing has changed")
	address := messages.QuotaEntity{IP: messages.QuotaPart{Set: true, Name: "10.0.0.1"}}
	both := namedUser("u")
	both.IP = address.IP
	for name, cmd := range map[string]messages.AlterClientQuotas{
		"empty":                      set(messages.QuotaEntity{}, messages.QuotaProduceRate, new(1.0)),
		"unknown key":                set(namedUser("u"), "speed", new(1.0)),
		"zero":                       set(namedUser("u"), messages.QuotaProduceRate, new(0.0)),
		"fraction":                   set(namedUser("u"), messages.QuotaProduceRate, new(1.5)),
		"key of another entity type": set(address, messages.QuotaProduceRate, new(1.0)),
		"user and address":           set(both, messages.QuotaProduceRate, new(1.0)),
		"invalid address": set(messages.QuotaEntity{IP: messages.QuotaPart{Set: true, Name: "x"}},
			messages.QuotaConnections, new(1.0)),
		"connection rate too high": set(address, messages.QuotaConnections, new(1e12)),
	} {
		out := w.run(cmd)
		require.ErrorIs(t, out.Items[0].Err, messages.ErrInvalidRequest, name)
		require.Equal(t, before, w.img.Offset(), name)
	}
	only := set(namedUser("v"), messages.QuotaFetchRate, new(5.0))
	only.ValidateOnly = true
	w.mustRun(only)
	require.Nil(t, w.img.QuotaOf(namedUser("v")))
	w.mustRun(set(namedUser("u"), messages.QuotaProduceRate, nil))
	w.mustRun(set(namedUser("u"), messages.QuotaRequests, nil))
	require.Empty(t, w.img.Quotas(), "an entity without limits is gone")
}

func TestFeatureUpdatesAreValidatedAndAtomic(t *testing.T) {
	w := newFixture(t)
	update := func(name string, level int16, typ messages.UpgradeType) messages.UpdateFeatures {
		return messages.UpdateFeatures{Updates: []messages.FeatureUpdate{{Name: name, Level: level, Type: typ}}}
	}
	mirrors, _ := messages.FeatureByName(messages.MirrorVersionFeature)
	require.Equal(t, int16(1), w.img.FeatureLevel(mirrors))
	for name, cmd := range map[string]messages.UpdateFeatures{
		"unknown":              update("no.such.version", 1, messages.FeatureUpgrade),
		"too high":             update(messages.MirrorVersionFeature, 2, messages.FeatureUpgrade),
		"downgrade by upgrade": update(messages.MirrorVersionFeature, 0, messages.FeatureUpgrade),
		"fixed":                update("group.version", 0, messages.FeatureSafeDowngrade),
	} {
		require.ErrorIs(t, w.run(cmd).Items[0].Err, messages.ErrInvalidUpdateVersion, name)
	}
	both := update(messages.MirrorVersionFeature, 0, messages.FeatureSafeDowngrade)
	both.Updates = append(both.Updates, messages.FeatureUpdate{
		Name: "no.such.version", Level: 1, Type: messages.FeatureUpgrade,
	})
	w.run(both)
	require.Equal(t, int16(1), w.img.FeatureLevel(mirrors), "all or none")
	w.mustRun(update(messages.MirrorVersionFeature, 0, messages.FeatureSafeDowngrade))
	require.Zero(t, w.img.MirrorVersion())
	require.ErrorIs(t, w.run(messages.CreateMirror{Name: "m"}).Err, messages.ErrUnsupportedVersion)
	w.mustRun(update(messages.MirrorVersionFeature, 1, messages.FeatureUpgrade))
	w.createMirror("m")
}

func TestGroupAndClientMetricsConfigsAreValidated(t *testing.T) {
	w := newFixture(t)
	w.mustRun(alter(messages.ResourceGroup, "g", set("consumer.session.timeout.ms", "50000")...))
	w.mustRun(alter(messages.ResourceClientMetrics, "m", set("match", "client_id=a.*")...))
	require.Equal(t, map[string]string{"consumer.session.timeout.ms": "50000"}, w.img.GroupConfigs()["g"])
	require.Equal(t, map[string]map[string]string{"m": {"match": "client_id=a.*"}}, w.img.ClientMetrics())
	for _, bad := range []messages.AlterConfigs{
		alter(messages.ResourceGroup, "g", set("consumer.session.timeout.ms", "1")...),
		alter(messages.ResourceGroup, "g", set("no.such.config", "1")...),
		alter(messages.ResourceClientMetrics, "m", set("match", "nonsense")...),
		alter(messages.ResourceClientMetrics, "m", set("interval.ms", "1")...),
	} {
		require.ErrorIs(t, w.run(bad).Items[0].Err, messages.ErrInvalidConfig)
	}
	require.ErrorIs(t,
		w.run(alter(messages.ResourceGroup, "", set("consumer.session.timeout.ms", "50000")...)).Items[0].Err,
		messages.ErrInvalidRequest)
	w.mustRun(alter(messages.ResourceGroup, "g", messages.ConfigChange{
		Name: "consumer.session.timeout.ms", Op: messages.ConfigDelete,
	}))
	require.Empty(t, w.img.GroupConfigs())
}

func TestLeaderElectionRequiresLiveReplica(t *testing.T) {
	w := newFixture(t)
	w.env.live = []messages.NodeID{1, 2, 3}
	w.mustRun(messages.CreateTopics{
		Topics: []messages.NewTopic{{
			Name: "t", Partitions: -1, ReplicationFactor: -1, Assignment: map[int32][]messages.NodeID{0: {1, 2}},
		}},
	})
	id := w.img.Topic("t").ID
	w.mustRun(messages.ElectLeaders{Elections: []messages.Election{{TopicID: id, Node: 2}}})
	require.Equal(t, messages.NodeID(2), w.img.Topic("t").Partitions[0].Leader)
	require.ErrorIs(t,
		w.run(messages.ElectLeaders{Elections: []messages.Election{{TopicID: id, Node: 3}}}).Items[0].Err,
		messages.ErrInvalidRequest)
}
