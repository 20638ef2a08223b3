package drill

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/cmd/internal/kafkacli"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
)

const (
	// mirrorName is the temporary node's mirror of the standby.
	mirrorName   = "drill"
	pollInterval = 250 * time.Millisecond
	// freshness is how far the copy may trail the standby when it fails over.
	freshness = 5 * time.Second
	// patience is how long the copy may go without progress.
	patience = time.Minute
)

var allTopics = []string{".*"}

// CopyError means that the checks had passed, but the standby could not be copied or the copy could not fail over.
type CopyError struct {
	Mirror string // of the standby
	error
}

func (e *CopyError) Unwrap() error { return e.error }

func (c *Copy) copyAndFailOver(ctx context.Context) (err error) {
	var topics []string
	for _, t := range c.Report.Standby.Topics {
		topics = append(topics, t.Name)
	}
	c.options.Progress("Checking permissions and disk space", -1)
	configs, err := c.check(ctx, topics)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = &CopyError{c.Report.Standby.Name, err}
		}
	}()
	if err := c.startMirror(ctx, configs, topics); err != nil {
		return fmt.Errorf("start copying the standby: %w", err)
	}
	if err := c.awaitCopy(ctx, len(topics), configs[config.MirrorUsersImport] == "true"); err != nil {
		return err
	}
	c.options.Progress("Failing over the copy", -1)
	if err := c.readStandby(ctx); err != nil {
		return err
	}
	began := time.Now()
	if c.Report.Failover, err = c.failOver(ctx); err != nil {
		return fmt.Errorf("fail over the copy: %w", err)
	}
	c.Report.FailoverMillis = time.Since(began).Milliseconds()
	// Without the mirror, nobody can use the operator's credentials through the copy.
	return c.admin.DeleteClusterMirror(ctx, mirrorName)
}

// check returns the configs of the temporary mirror, unless it could not copy the topics.
func (c *Copy) check(ctx context.Context, topics []string) (map[string]string, error) {
	configs := maps.Clone(c.options.Connection)
	configs[config.MirrorTopicsExclude] = ""
	configs[config.MirrorUsersImport] = fmt.Sprint(c.settings.usesSASL())
	// The defaults serve if the operator may not read the mirror's configs.
	own, _ := c.options.Standby.MirrorConfigs(ctx, c.Report.Standby.Name)
	for _, key := range []string{config.MirrorProgressTopics, config.MirrorOffsetJumpTopics} {
		if own[key] != "" {
			configs[key] = own[key]
		}
	}
	if c.point != nil { // the copy keeps what the standby deletes meanwhile
		configs[config.MirrorRewind] = fmt.Sprint(time.Hour.Milliseconds())
	}
	if c.options.Since > 0 {
		from := timefmt.Time(time.Now().Add(-c.options.Since))
		configs[config.MirrorStartPosition] = from
		c.differs("topics that are not compacted lack the records from before " + from)
	}
	findings, err := c.admin.CheckMirrorSource(ctx, messages.SourceCheck{
		Mirror:  mirrorName,
		Configs: configs,
		Topics:  protection.ExactPatterns(topics),
	})
	if err != nil {
		return nil, fmt.Errorf("check the standby: %w", err)
	}
	var problems []string
	for _, f := range findings {
		switch {
		case f.Kind == string(protection.KindImportFailed):
			configs[config.MirrorUsersImport] = "false"
			c.differs("the SCRAM users were not copied, which needs an authorizer on the standby and " +
				"CLUSTER_ACTION on it")
		case f.Status != messages.CheckFailed, f.Check == "disk" && c.options.Since > 0:
			// The estimate is for whole topics.
		case f.Waiver != "" && f.Check != string(protection.CheckRecords):
			// It concerns the applications, which the drill tests.
		case f.Check == "disk":
			problems = append(problems,
				f.Message+". Choose another --dir or fewer --topics, or copy only recent records with --since.")
		default:
			problems = append(problems, f.Message+". "+f.Fix)
		}
	}
	if len(problems) > 0 {
		return nil, fmt.Errorf("the standby cannot be copied:\n  %s", strings.Join(problems, "\n  "))
	}
	return configs, nil
}

func (c *Copy) differs(text string) { c.Report.Differences = append(c.Report.Differences, text) }

func (c *Copy) startMirror(ctx context.Context, configs map[string]string, topics []string) error {
	if err := c.admin.CreateClusterMirror(ctx, mirrorName, kafkacli.ConfigPointers(configs)); err != nil {
		return err
	}
	described, err := c.admin.SourceTopics(ctx, mirrorName, c.options.Topics)
	if err != nil {
		return err
	}
	results, err := c.admin.StartMirrorTopics(ctx, mirrorName, topics, client.StartOptions{TopicMetadata: described})
	if err != nil {
		return err
	}
	return results.Err()
}

// awaitCopy waits until the copy has everything that a failover of the standby would leave.
func (c *Copy) awaitCopy(ctx context.Context, topics int, users bool) error {
	all, _ := messages.CompilePatterns(allTopics)
	progressed := time.Now()
	renewed := time.Now()
	copied := int64(0)
	for tick := time.Tick(pollInterval); ; {
		mirrors, err := c.admin.Status(ctx, mirrorName, all)
		if err != nil {
			return err
		}
		if time.Since(renewed) > renewInterval {
			renewed = time.Now()
			if err := c.readPoint(ctx); err != nil {
				return err
			}
		}
		m := mirrors[0]
		ends := int64(0)
		if len(m.DiskWarnings) > 0 {
			return fmt.Errorf("the copy does not fit: %s; choose another --dir or fewer --topics, or use --since",
				m.DiskWarnings[0])
		}
		missing := missingRecords(m, topics)
		for _, p := range m.Details {
			ends += max(0, p.LogEnd)
		}
		if missing != "" {
			c.options.Progress("Copying the standby", m.LastKnownLag)
			if ends != copied {
				progressed = time.Now()
				copied = ends
			}
		} else if missing, err = c.missingMetadata(ctx, m, users); missing == "" || err != nil {
			return err
		} else {
			c.options.Progress("Waiting for "+missing, -1)
		}
		if time.Since(progressed) > patience {
			return fmt.Errorf("the copy has waited %s for %s; it is %s %s", patience, missing, m.Status, m.Reason)
		}
		select {
		case <-tick:
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", missing, context.Cause(ctx))
		}
	}
}

// missingRecords names a partition that has not caught up, or returns "".
func missingRecords(m client.MirrorStatus, topics int) string {
	if len(m.Topics) < topics {
		return "its topics"
	}
	for _, p := range m.Details {
		if rpo := p.Protection.RPO; rpo < 0 || rpo > freshness {
			return fmt.Sprintf("the records of %s-%d", p.Topic, p.Partition)
		}
	}
	return ""
}

// missingMetadata names something other than records that the copy lacks, or returns "".
func (c *Copy) missingMetadata(ctx context.Context, m client.MirrorStatus, users bool) (string, error) {
	if m.OffsetsAgeMillis < 0 || m.OffsetsAgeMillis > 2*freshness.Milliseconds() {
		return "the group offsets", nil
	}
	if err := c.readStandby(ctx); err != nil {
		return "", err
	}
	for _, p := range c.Report.Standby.Points {
		hasSameTopics := func(own protection.Point) bool {
			return slices.Contains(own.Topics, p.Topics[0])
		}
		if !slices.ContainsFunc(m.Points, hasSameTopics) {
			return "the consistent point", nil
		}
	}
	var topics []string
	for _, t := range m.Topics {
		topics = append(topics, t.Name)
	}
	configs, err := kadm.NewClient(c.admin.Kgo()).DescribeTopicConfigs(ctx, topics...)
	if err != nil || slices.ContainsFunc(configs, hasPendingConfigs) {
		return "the topic configs", err
	}
	if c.settings.enforcesACLs() {
		if complete, err := c.hasAll(ctx, listACLs); !complete {
			return "the ACLs", err
		}
	}
	if users {
		if complete, err := c.hasAll(ctx, listUsers); !complete {
			return "the SCRAM users", err
		}
	}
	return "", nil
}

func hasPendingConfigs(topic kadm.ResourceConfig) bool {
	return slices.ContainsFunc(topic.Configs, func(c kadm.Config) bool {
		return c.Key == config.MirrorConfigsPending && c.MaybeValue() == "true"
	})
}

// hasAll reports whether the copy has all items that list finds on the standby.
func (c *Copy) hasAll(
	ctx context.Context, list func(context.Context, *kgo.Client) (map[string]bool, error),
) (bool, error) {
	missing, err := list(ctx, c.options.Standby.Kgo())
	if err != nil {
		return false, fmt.Errorf("read the standby's ACLs and users, which needs DESCRIBE on the cluster: %w", err)
	}
	own, err := list(ctx, c.admin.Kgo())
	maps.DeleteFunc(missing, func(item string, _ bool) bool { return own[item] })
	return err == nil && len(missing) == 0, err
}

// listACLs leaves out the ACLs on mirrors, which are never copied.
func listACLs(ctx context.Context, cl *kgo.Client) (map[string]bool, error) {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType = kmsg.ACLResourceTypeAny
	req.ResourcePatternType = kmsg.ACLResourcePatternTypeAny
	req.Operation = kmsg.ACLOperationAny
	req.PermissionType = kmsg.ACLPermissionTypeAny
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, err
	}
	acls := map[string]bool{}
	for _, r := range resp.Resources {
		for _, a := range r.ACLs {
			if messages.ACLResourceType(r.ResourceType) != messages.ACLClusterMirror {
				acls[fmt.Sprintf("%d %d %q %q %q %d %d", r.ResourceType, r.ResourcePatternType, r.ResourceName,
					a.Principal, a.Host, a.Operation, a.PermissionType)] = true
			}
		}
	}
	return acls, kerr.ErrorForCode(resp.ErrorCode)
}

func listUsers(ctx context.Context, cl *kgo.Client) (map[string]bool, error) {
	described, err := kadm.NewClient(cl).DescribeUserSCRAMs(ctx)
	users := map[string]bool{}
	for name := range described {
		users[name] = true
	}
	return users, err
}
