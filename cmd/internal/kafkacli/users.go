package kafkacli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// ScramMechanism returns the mechanism with a name such as SCRAM-SHA-512, in either case.
func ScramMechanism(name string) (_ kadm.ScramMechanism, known bool) {
	for _, m := range []kadm.ScramMechanism{kadm.ScramSha256, kadm.ScramSha512} {
		if strings.EqualFold(name, m.String()) {
			return m, true
		}
	}
	return 0, false
}

// DescribeUsers returns the named SCRAM users, or all if none is named, sorted by name and mechanism. It
// omits names that have no credential.
func DescribeUsers(ctx context.Context, cl *kgo.Client, names ...string) (users []kadm.DescribedUserSCRAM, _ error) {
	described, err := kadm.NewClient(cl).DescribeUserSCRAMs(ctx, names...)
	if err != nil {
		return nil, fmt.Errorf("describe users: %w", ExplainDenial(err, "DESCRIBE"))
	}
	for _, u := range described.Sorted() {
		switch {
		case errors.Is(u.Err, kerr.ResourceNotFound):
		case u.Err != nil:
			return nil, fmt.Errorf("describe user %s: %w", u.User, withMessage(u.Err, u.ErrMessage))
		default:
			slices.SortFunc(u.CredInfos, func(a, b kadm.CredInfo) int { return cmp.Compare(a.Mechanism, b.Mechanism) })
			users = append(users, u)
		}
	}
	return users, nil
}

// AlterUsers sets and then deletes SCRAM credentials, and stops at the first error. Each change is a
// request of its own, because Kafka rejects a request that names a user twice.
func AlterUsers(ctx context.Context, cl *kgo.Client, set []kadm.UpsertSCRAM, remove []kadm.DeleteSCRAM) error {
	alter := func(user string, m kadm.ScramMechanism, remove []kadm.DeleteSCRAM, set []kadm.UpsertSCRAM) error {
		altered, err := kadm.NewClient(cl).AlterUserSCRAMs(ctx, remove, set)
		if err = cmp.Or(ExplainDenial(err, "ALTER"),
			withMessage(altered[user].Err, altered[user].ErrMessage)); err != nil {
			return fmt.Errorf("change the %s credential of user %s: %w", m, user, err)
		}
		return nil
	}
	for _, c := range set {
		if err := alter(c.User, c.Mechanism, nil, []kadm.UpsertSCRAM{c}); err != nil {
			return err
		}
	}
	for _, c := range remove {
		if err := alter(c.User, c.Mechanism, []kadm.DeleteSCRAM{c}, nil); err != nil {
			return err
		}
	}
	return nil
}

// ExplainDenial names the missing ACL if err is CLUSTER_AUTHORIZATION_FAILED, because kadm drops the
// server's message. It returns any other err unchanged.
func ExplainDenial(err error, operation string) error {
	if errors.Is(err, kerr.ClusterAuthorizationFailed) {
		return fmt.Errorf("this user needs %s on the cluster: %w", operation, err)
	}
	return err
}

// withMessage puts the server's message, if any, before err, which may be nil.
func withMessage(err error, message string) error {
	if err == nil || message == "" {
		return err
	}
	return fmt.Errorf("%s: %w", message, err)
}
