package failover

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

// Waive adds entries of [protection.Waivers] to a mirror, or to the only one if mirror is empty. Each must waive one of
// the mirror's present risks, or be stored already. It needs DESCRIBE, DESCRIBE_CONFIGS and ALTER_CONFIGS on the
// mirror.
func Waive(ctx context.Context, dst *client.Client, mirror string, entries []string) error {
	return changeWaivers(ctx, dst, mirror, func(m client.MirrorStatus, stored []string) ([]string, error) {
		for _, entry := range entries {
			waives := slices.ContainsFunc(protection.Waivers{entry}.Apply(withoutNotes(m.Findings)),
				func(f protection.Finding) bool { return f.Waived })
			if strings.Contains(entry, ",") || (!waives && !slices.Contains(stored, entry)) {
				return nil, fmt.Errorf("mirror %s has no risk %q that can be waived, so nothing was changed; "+
					"kagami check prints the names", m.Name, entry)
			}
		}
		return append(stored, entries...), nil
	})
}

// RevokeWaivers removes entries that [Waive] has added.
func RevokeWaivers(ctx context.Context, dst *client.Client, mirror string, entries []string) error {
	return changeWaivers(ctx, dst, mirror, func(m client.MirrorStatus, stored []string) ([]string, error) {
		for _, entry := range entries {
			if !slices.Contains(stored, entry) {
				return nil, fmt.Errorf("mirror %s has no waiver %q, so nothing was changed; it has %q",
					m.Name, entry, messages.FormatList(stored))
			}
		}
		return except(stored, entries), nil
	})
}

func withoutNotes(findings []protection.Finding) []protection.Finding {
	return slices.DeleteFunc(slices.Clone(findings), func(f protection.Finding) bool { return !f.Risk })
}

func changeWaivers(
	ctx context.Context, dst *client.Client, mirror string,
	change func(client.MirrorStatus, []string) ([]string, error),
) error {
	all, _ := messages.CompilePatterns([]string{".*"})
	m, err := readMirror(ctx, dst, mirror, all)
	if err != nil {
		return err
	}
	configs, err := dst.MirrorConfigs(ctx, m.Name)
	if err != nil {
		return err
	}
	entries, err := change(m, messages.ParseList(configs[config.MirrorChecksWaived]))
	if err != nil {
		return err
	}
	var value *string
	if len(entries) > 0 {
		value = new(messages.FormatList(slices.Compact(slices.Sorted(slices.Values(entries)))))
	}
	return dst.AlterMirrorConfigs(ctx, m.Name, map[string]*string{config.MirrorChecksWaived: value})
}
