package bus

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"
	"go.uber.org/zap"

	"kagami/messages"
)

// Removing a server or moving a stream requires the NATS system account. Only this process can use
// that account, because the embedded server has no client listener.

// configureSystemUsers configures two users: a default user for connections without credentials,
// and a user of the system account. It returns the option that logs in as the system user. It uses
// NKeys because the server warns about plaintext passwords.
func configureSystemUsers(options *server.Options) (nats.Option, error) {
	node, err := nkeys.CreateUser()
	if err != nil {
		return nil, fmt.Errorf("create key of the journal's user: %w", err)
	}
	key, err := nkeys.CreateUser()
	if err != nil {
		return nil, fmt.Errorf("create key of the system user: %w", err)
	}
	nodeID, err := node.PublicKey()
	if err != nil {
		return nil, fmt.Errorf("create key of the journal's user: %w", err)
	}
	keyID, err := key.PublicKey()
	if err != nil {
		return nil, fmt.Errorf("create key of the system user: %w", err)
	}
	system := server.NewAccount(server.DEFAULT_SYSTEM_ACCOUNT)
	options.Accounts = []*server.Account{system}
	options.SystemAccount = system.Name
	options.Nkeys = []*server.NkeyUser{{Nkey: nodeID}, {Nkey: keyID, Account: system}}
	options.NoAuthUser = nodeID
	return nats.Nkey(keyID, key.Sign), nil
}

// natsPeerRemoved is how long nats-server keeps a removed server's name from rejoining.
// setRejoinDelay shortens it, because only dead servers are removed and a replacement may reuse the
// node ID.
//
//go:linkname natsPeerRemoved github.com/nats-io/nats-server/v2/server.peerRemoveTimeout
var natsPeerRemoved time.Duration

const rejoinDelay = 5 * time.Second

// setRejoinDelay sets how long a removed server's name is kept from rejoining. It must run before
// the first server starts, because servers read the value without a lock.
var setRejoinDelay = sync.OnceFunc(func() { natsPeerRemoved = rejoinDelay })

const systemAPITimeout = 3 * time.Second

// codeNotMember is JetStream's error code for a server that is not a member of its cluster.
const codeNotMember jetstream.ErrorCode = 10044

// PeerID returns the ID by which JetStream's Raft groups know a node's server.
func PeerID(node messages.NodeID) string { return peerID(ServerName(node)) }

// peerID computes the Raft peer ID that JetStream derives from a server name.
func peerID(name string) string {
	const digits = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	sum := sha256.Sum256([]byte(name))
	out := make([]byte, 8)
	for i := range out {
		out[i] = digits[int(sum[i])%len(digits)]
	}
	return string(out)
}

// JournalServers returns those candidates, dead or alive, whose servers belong to JetStream's meta
// group. The meta group is the Raft group that manages streams: creating or moving a stream needs a
// majority of its members.
func (s *Server) JournalServers(candidates []messages.NodeID) ([]messages.NodeID, error) {
	if !s.Embedded() {
		return nil, nil
	}
	info, err := natsServer(s).Jsz(&server.JSzOptions{})
	if err != nil {
		return nil, fmt.Errorf("list servers of the journal: %w", err)
	}
	if info.Meta == nil || info.Meta.Leader == "" {
		return nil, fmt.Errorf("list servers of the journal: %w", ErrNoLeader)
	}
	ids := []string{peerID(info.Meta.Leader), peerID(natsServer(s).Name())}
	for _, p := range info.Meta.Replicas {
		ids = append(ids, p.Peer)
	}
	return slices.DeleteFunc(slices.Clone(candidates), func(id messages.NodeID) bool {
		return !slices.Contains(ids, PeerID(id))
	}), nil
}

// RemoveServer permanently removes a dead node's server from all streams and from JetStream's meta
// group, the Raft group that manages them. JetStream reassigns the server's stream replicas where
// it can. RemoveServer makes one attempt, which times out if the meta group has no leader. It does
// nothing if the server is not a member, or with external NATS.
func (s *Server) RemoveServer(ctx context.Context, node messages.NodeID) error {
	if !s.Embedded() {
		return nil
	}
	err := s.callSystemAPI(ctx, server.JSApiRemoveServer, map[string]string{"peer_id": PeerID(node)})
	if refusal, ok := errors.AsType[*jetstream.APIError](err); err == nil ||
		(ok && refusal.ErrorCode == codeNotMember) {
		return nil
	}
	return fmt.Errorf("remove server of node %d from the journal: %w", node, err)
}

// MoveStream makes one attempt to start moving a stream's replica between two embedded servers.
// JetStream selects the destination by tag, and every server is tagged with its own name.
func (s *Server) MoveStream(ctx context.Context, stream string, from, to messages.NodeID) error {
	return s.callSystemAPI(ctx, fmt.Sprintf(server.JSApiServerStreamMoveT, server.DEFAULT_GLOBAL_ACCOUNT, stream),
		server.JSApiMetaServerStreamMoveRequest{Server: ServerName(from), Tags: []string{ServerName(to)}})
}

// callSystemAPI sends one JetStream request from the system account.
func (s *Server) callSystemAPI(ctx context.Context, subject string, request any) error {
	conn, err := s.Connect("system", zap.NewNop(), s.system)
	if err != nil {
		return err
	}
	defer conn.Close()
	payload, err := json.Marshal(request)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, systemAPITimeout, messages.ErrTimedOut)
	defer cancel()
	reply, err := conn.RequestMsgWithContext(ctx, &nats.Msg{Subject: subject, Data: payload})
	if err != nil {
		return err
	}
	var outcome struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(reply.Data, &outcome); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	if outcome.Error != nil {
		return outcome.Error
	}
	return nil
}
