package cli

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/network"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func standbyLock() map[string]*string {
	return map[string]*string{messages.LockSize: new(messages.TargetLock()[messages.LockSize])}
}

func TestStandbyThatItsOwnBrokersLeadIsOnlyReadable(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		nodetest.CreateTopic(t, s.cl, "t", 1, 0, standbyLock())
		s.kagami(exitFailed, "x\n", "topic produce t", "topic t is a standby", "kagami verify -b KAGAMI ")
		s.kagami(exitOK, "", "topic describe t", "Note: topic t is a standby")
		s.kagami(exitOK, "", "topic consume t")
	})
}

func TestStandbyThatAGuestLeadsIsNotRead(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		listen := func(kind, address string) (net.Listener, error) { return network.Listen(t.Context(), kind, address) }
		kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ListenFn(listen))
		require.NoError(t, err)
		t.Cleanup(kafka.Close)
		address := kafka.ListenAddrs()[0]
		nodetest.CreateTopic(t, testkit.Client(t, address), "t", 1, 0, standbyLock())
		kafka.ControlKey(kmsg.Fetch.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			kafka.KeepControl()
			resp := req.ResponseKind().(*kmsg.FetchResponse)
			refused := kmsg.FetchResponseTopicPartition{ErrorCode: kerr.NotLeaderForPartition.Code}
			resp.Topics = []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{refused}}}
			return resp, nil, true
		})
		for _, command := range [][]string{{"topic", "consume"}, {"transaction", "list"}} {
			code, _, errs := runKagami(t, append(command, "t", "-b", address)...)
			require.Equal(t, exitFailed, code)
			require.Contains(t, errs, "topic t is a standby")
		}
	})
}

func TestProducerWithoutAnyWriteACLIsToldWhatItNeeds(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.StartWithUsers(t, t.TempDir())
		admin := n.DialAs(t, "admin")
		nodetest.CreateTopic(t, admin, "t", 1, 0, nil)
		nodetest.CreateACLs(t, admin,
			nodetest.Allow("ANONYMOUS", messages.ACLTopic, "t", messages.ACLOperation(kmsg.ACLOperationRead)))
		s := &site{t: t, address: n.Kafka()}
		s.kagami(exitFailed, "x\n", "topic produce t", "this user needs WRITE on topic t")
	})
}
