package certs

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// ErrNoRule means that no mapping rule matches a certificate's subject. The client is rejected.
var ErrNoRule = errors.New("no rule in ssl.principal.mapping.rules matches")

// Rules maps certificate subjects to user names. The zero value returns the subject unchanged,
// like DEFAULT.
type Rules []rule

type rule struct {
	anchored    *regexp.Regexp // decides whether the rule applies; nil for DEFAULT
	pattern     *regexp.Regexp // each match of this pattern in the subject is replaced
	replacement string
	toCase      byte // 'L' converts the result to lower case, 'U' to upper case, and 0 leaves it unchanged
}

var (
	ruleForm  = regexp.MustCompile(`^\s*(DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(,|$)`)
	groupForm = regexp.MustCompile(`\\(.)|\$(\d+)|\$`)
)

// ParseRules parses ssl.principal.mapping.rules, a comma-separated list of DEFAULT and
// RULE:pattern/replacement/[LU] with RE2 patterns.
//
// As in Kafka, a rule applies if its pattern matches the entire subject, but the replacement is
// then applied to every unanchored match. An unanchored match can be shorter than the subject, for
// example if the pattern ends in a lazy group.
func ParseRules(text string) (Rules, error) {
	var out Rules
	for rest := strings.TrimSpace(text); rest != ""; {
		m := ruleForm.FindStringSubmatch(rest)
		if m == nil {
			return nil, fmt.Errorf("ssl.principal.mapping.rules: "+
				"%q is neither DEFAULT nor RULE:pattern/replacement/[LU]", rest)
		}
		rest = rest[len(m[0]):]
		if m[1] == "DEFAULT" {
			out = append(out, rule{})
			continue
		}
		pattern, err := regexp.Compile(m[2])
		if err != nil {
			return nil, fmt.Errorf("ssl.principal.mapping.rules: pattern %q: %w", m[2], err)
		}
		anchored, err := regexp.Compile("^(?:" + m[2] + ")$")
		if err != nil {
			return nil, fmt.Errorf("ssl.principal.mapping.rules: pattern %q: %w", m[2], err)
		}
		r := rule{anchored: anchored, pattern: pattern, replacement: toGoReplacement(m[3], pattern.NumSubexp())}
		if m[4] != "" {
			r.toCase = m[4][0]
		}
		out = append(out, r)
	}
	return out, nil
}

// toGoReplacement converts a Java replacement string to Go syntax: $1 becomes ${1} and \x becomes
// x. A group reference uses the longest run of digits that names an existing group. A reference to
// a missing group is kept as literal text.
func toGoReplacement(replacement string, groups int) string {
	return groupForm.ReplaceAllStringFunc(replacement, func(ref string) string {
		if c, ok := strings.CutPrefix(ref, `\`); ok {
			return strings.ReplaceAll(c, "$", "$$")
		}
		digits := strings.TrimPrefix(ref, "$")
		for n := len(digits); n > 0; n-- {
			if group, err := strconv.Atoi(digits[:n]); err == nil && group <= groups {
				return fmt.Sprintf("${%d}%s", group, digits[n:])
			}
		}
		return "$" + ref
	})
}

// Name maps a subject to a user name with the first matching rule, or returns ErrNoRule.
func (r Rules) Name(subject string) (string, error) {
	if len(r) == 0 {
		return subject, nil
	}
	for _, rule := range r {
		if rule.pattern == nil {
			return subject, nil
		}
		if !rule.anchored.MatchString(subject) {
			continue
		}
		name := rule.pattern.ReplaceAllString(subject, rule.replacement)
		switch rule.toCase {
		case 'L':
			name = strings.ToLower(name)
		case 'U':
			name = strings.ToUpper(name)
		}
		return name, nil
	}
	return "", fmt.Errorf("%w %q", ErrNoRule, subject)
}

// User returns the user name for a client certificate.
func (r Rules) User(c *x509.Certificate) (string, error) {
	subject, err := Subject(c)
	if err != nil {
		return "", err
	}
	return r.Name(subject)
}

// keywords maps attribute OIDs to their RFC 2253 names.
var keywords = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET",
	"2.5.4.10": "O", "2.5.4.11": "OU",
	"0.9.2342.19200300.100.1.25": "DC", "0.9.2342.19200300.100.1.1": "UID",
}

// Subject formats a certificate's subject like Java's X500Principal.getName (RFC 2253).
func Subject(c *x509.Certificate) (string, error) {
	var rdns []asn1.RawValue
	if rest, err := asn1.Unmarshal(c.RawSubject, &rdns); err != nil || len(rest) > 0 {
		return "", fmt.Errorf("malformed certificate subject")
	}
	var b strings.Builder
	for _, rdn := range slices.Backward(rdns) {
		var set []rawAttribute
		if _, err := asn1.UnmarshalWithParams(rdn.FullBytes, &set, "set"); err != nil {
			return "", fmt.Errorf("malformed certificate subject")
		}
		for j, a := range set {
			switch {
			case j > 0:
				b.WriteByte('+')
			case b.Len() > 0:
				b.WriteByte(',')
			}
			b.WriteString(a.String())
		}
	}
	return b.String(), nil
}

// rawAttribute is a pkix.AttributeTypeAndValue whose value is still encoded.
type rawAttribute struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// String formats the attribute as text if its type has a keyword, and as hex otherwise.
func (a rawAttribute) String() string {
	name, named := keywords[a.Type.String()]
	var v any
	if named {
		var full pkix.AttributeTypeAndValue
		if der, err := asn1.Marshal(a); err == nil {
			if _, err = asn1.Unmarshal(der, &full); err == nil {
				v = full.Value
			}
		}
	}
	text, ok := v.(string)
	if !ok {
		if !named {
			name = a.Type.String()
		}
		return name + "=#" + hex.EncodeToString(a.Value.FullBytes)
	}
	return name + "=" + escapeAttributeValue(text)
}

// escapeAttributeValue escapes an attribute value (RFC 2253, section 2.4).
func escapeAttributeValue(s string) string {
	var b strings.Builder
	for i, r := range s {
		switch {
		case strings.ContainsRune(`,+"\<>;`, r), i == 0 && (r == '#' || r == ' '), r == ' ' && i == len(s)-1:
			b.WriteByte('\\')
		}
		b.WriteRune(r)
	}
	return b.String()
}
