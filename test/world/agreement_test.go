package world

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/messages"
)

// verdict is what one of the operator's tools says about the site's mirror.
type verdict struct {
	level     protection.Level
	situation protection.SituationName
	kinds     map[string]bool // such as "stopped risk"
}

func (v *verdict) add(kind string, risk bool) {
	if v.kinds == nil {
		v.kinds = map[string]bool{}
	}
	v.kinds[kind+map[bool]string{false: " note", true: " risk"}[risk]] = true
}

func (v verdict) String() string {
	return fmt.Sprint(v.level, ", ", v.situation, ", ", slices.Sorted(maps.Keys(v.kinds)))
}

// checkAgreement requires that kagami check, kagami status, the console, the health endpoint and the metrics say the
// same. They cannot be read at once, and the nodes work in between, so only a difference that lasts is a violation.
func (s *site) checkAgreement() {
	s.checked(ruleAgreement)
	var difference string
	for range 3 {
		if difference = s.findDisagreement(); difference == "" {
			return
		}
		s.logf("(%s)", difference)
		s.wait(337 * time.Millisecond) // no timer of the nodes has this period
	}
	s.violate(violation{rule: ruleAgreement, site: s}, "%s", difference)
}

func (s *site) findDisagreement() string {
	check := s.readCheck()
	m := s.status(".*")
	status := verdict{level: m.Status, situation: m.Situation.Name}
	for _, f := range m.Findings {
		status.add(string(f.Kind), f.Risk)
	}
	if (check.level == protection.AtRisk) != (status.level == protection.AtRisk) ||
		!maps.Equal(check.kinds, status.kinds) {
		return fmt.Sprintf("check says %s, and the status %s", check, status)
	}
	if console := s.readConsole(); console.String() != status.String() {
		return fmt.Sprintf("the console says %s, and the status %s", console, status)
	}
	if metrics := s.readMetrics(); metrics.level != status.level || !maps.Equal(metrics.kinds, status.kinds) {
		return fmt.Sprintf("the metrics say %s, and the status %s", metrics, status)
	}
	health := s.adminPage("/healthz/mirrors")
	healthy := status.level == protection.Protected || status.level == protection.FailedOver
	if strings.Contains(health, "mirror m is ") == healthy ||
		(!healthy && !strings.Contains(health, "mirror m is "+status.level.String())) {
		return fmt.Sprintf("the health endpoint says %q, and the status %s", health, status)
	}
	return ""
}

// readCheck leaves out the node's tests of its connections and its disk. Its level is AtRisk or empty.
func (s *site) readCheck() (v verdict) {
	var report struct{ Findings []client.Finding }
	r := s.runQuietly("", "check --json --mirror "+mirrorName)
	require.NoError(s.t, json.Unmarshal([]byte(r.out), &report), "%s", r)
	for _, f := range report.Findings {
		if f.Status == messages.CheckFailed && len(f.Nodes) == 0 {
			v.level = protection.AtRisk
		}
		if f.Kind != "" && f.Kind != string(protection.KindOffsetsAge) {
			v.add(f.Kind, f.Status == messages.CheckFailed)
		}
	}
	return v
}

func (s *site) readConsole() verdict {
	var overview struct {
		Mirrors []struct {
			Level     protection.Level
			Situation protection.Situation
			Findings  []protection.Finding
		}
	}
	require.NoError(s.t, json.Unmarshal([]byte(s.adminPage("/api/console/overview")), &overview))
	m := overview.Mirrors[0]
	v := verdict{level: m.Level, situation: m.Situation.Name}
	for _, f := range m.Findings {
		v.add(string(f.Kind), f.Risk)
	}
	return v
}

var (
	statusMetric  = regexp.MustCompile(`kagami_mirror_status\{mirror="m",status="(.*)"\} 1`)
	findingMetric = regexp.MustCompile(`kagami_mirror_findings\{kind="(.*)",mirror="m",severity="(.*)"\}`)
)

func (s *site) readMetrics() (v verdict) {
	page := s.adminPage("/metrics")
	if match := statusMetric.FindStringSubmatch(page); match != nil {
		v.level = protection.Level(match[1])
	}
	for _, match := range findingMetric.FindAllStringSubmatch(page, -1) {
		v.add(match[1], match[2] == "risk")
	}
	return v
}

func (s *site) adminPage(path string) string {
	resp, err := http.Get("http://" + s.admin + path)
	require.NoError(s.t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	require.NoError(s.t, err)
	return string(body)
}
