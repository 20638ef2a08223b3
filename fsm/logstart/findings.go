package logstart

import (
	"maps"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

// OwnLimits returns the retention limits that a mirror with the given configs does not copy from its source.
func OwnLimits(mirror map[string]string) []string {
	limits := []string{config.RetentionMs, config.RetentionBytes}
	return slices.DeleteFunc(limits, func(key string) bool { return !config.CopyExcluded(mirror, key) })
}

// Findings returns a risk for each cause with its topics. mirror has the mirror's configs.
func Findings(topics map[messages.LossCause][]string, mirror map[string]string) (findings []protection.Finding) {
	for _, cause := range slices.Sorted(maps.Keys(topics)) {
		problem := "the copy lacks older records that the source still has"
		repair := "copy each topic again with kagami retire --quarantine --topics TOPIC"
		fix := "To copy the records again, run kagami retire --quarantine --topics " + patternsOf(topics[cause])
		switch cause {
		case messages.LossGivenUp:
			problem = "the copy lacks records that the source still has, because accept-data-loss gave them up"
		case messages.LossOnTarget:
			problem = "a broker of the target lacks older records that the source still has"
			repair = "delete each topic on the target to have it copied again"
			fix = ""
		case messages.LossHere:
		}
		if own := OwnLimits(mirror); len(own) > 0 && cause != messages.LossGivenUp {
			first := "remove " + strings.Join(own, " and ") + " from " + config.MirrorTopicPropertiesExclude
			repair = first + ", and then " + repair
			if fix != "" {
				fix = "First " + first + ". " + fix
			}
		}
		findings = append(findings, protection.Finding{
			Kind: protection.KindRecordsMissing, Risk: true, Topics: topics[cause], Problem: problem, Fix: fix,
			Text: problem + "; " + repair + ", or waive this risk if the records are not needed",
		})
	}
	return findings
}

// patternsOf returns a quoted value of --topics for the first few topics. Each is unprotected while it is copied again.
func patternsOf(topics []string) string {
	const topicsMax = 10
	patterns := protection.ExactPatterns(topics[:min(len(topics), topicsMax)])
	return "'" + strings.Join(patterns, ",") + "'"
}
