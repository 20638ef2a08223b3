// Package leak searches logs, responses and files for secrets. A [Scanner] recognizes each secret
// in many encodings, such as hex, base64 and URL escaping.
package leak

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"html"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf16"
)

// bytesMin is the minimum length of a secret. Shorter ones would match by chance.
const bytesMin = 10

// Scanner searches data for a fixed set of secrets.
type Scanner struct{ forms map[string][]byte }

// New returns a Scanner. The keys of secrets are the labels used to report matches.
func New(tb testing.TB, secrets map[string]string) *Scanner {
	tb.Helper()
	h := &Scanner{forms: make(map[string][]byte)}
	for name, secret := range secrets {
		if len(secret) < bytesMin {
			tb.Fatalf("secret %s is too short to search for", name)
		}
		for form, b := range encodings(secret) {
			h.forms[name+", "+form] = b
		}
	}
	return h
}

// encodings returns the encodings of a secret, keyed by a description.
func encodings(secret string) map[string][]byte {
	out := map[string][]byte{
		"plain": []byte(secret), "hex": []byte(hex.EncodeToString([]byte(secret))),
		"HEX": []byte(strings.ToUpper(hex.EncodeToString([]byte(secret)))),
		"URL": []byte(url.QueryEscape(secret)), "URL path": []byte(url.PathEscape(secret)),
		"Go":              []byte(strings.Trim(strconv.Quote(secret), `"`)),
		"HTML":            []byte(html.EscapeString(secret)),
		"a list of bytes": []byte(strings.Trim(fmt.Sprintf("%d", []byte(secret)), "[]")),
		"a list of bytes, Go": []byte(strings.TrimSuffix(strings.TrimPrefix(fmt.Sprintf("%#v", []byte(secret)),
			"[]byte{"), "}")),
		"properties": []byte(strings.NewReplacer(`\`, `\\`, "=", `\=`, ":", `\:`).Replace(secret)),
	}
	if b, err := json.Marshal(secret); err == nil {
		out["JSON"] = bytes.Trim(b, `"`)
	}
	for shift := range 3 { // Inside a longer base64 string, the secret can have one of three alignments.
		for name, enc := range map[string]*base64.Encoding{
			"base64":    base64.RawStdEncoding,
			"base64url": base64.RawURLEncoding,
		} {
			text := enc.EncodeToString(append(make([]byte, shift), secret...))
			begin := []int{0, 2, 3}[shift] // Skip characters that depend on the preceding bytes.
			end := len(text)
			if (shift+len(secret))%3 != 0 {
				end-- // Drop the last character, because it depends on the byte after the secret.
			}
			out[fmt.Sprint(name, " from ", shift)] = []byte(text[begin:end])
		}
	}
	var le, be []byte
	for _, u := range utf16.Encode([]rune(secret)) {
		le = binary.LittleEndian.AppendUint16(le, u)
		be = binary.BigEndian.AppendUint16(be, u)
	}
	out["UTF-16LE"] = le
	out["UTF-16BE"] = be
	return out
}

// Find returns the sorted labels of the secrets that occur in b.
func (s *Scanner) Find(b []byte) []string {
	var out []string
	for name, form := range s.forms {
		if bytes.Contains(b, form) {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// ScanDir searches the names and contents of all files under dir and returns the matches by
// path. It skips files that are deleted during the scan.
func (s *Scanner) ScanDir(tb testing.TB, dir string) map[string][]string {
	tb.Helper()
	out := make(map[string][]string)
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil //nolint:nilerr // The file was deleted during the scan.
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return nil //nolint:nilerr // The file was deleted during the scan.
		}
		if found := append(s.Find(b), s.Find([]byte(path))...); len(found) > 0 {
			out[path] = found
		}
		return nil
	})
	if err != nil {
		tb.Fatal(err)
	}
	return out
}

// Describe formats the matches of a directory scan, sorted by path.
func Describe(found map[string][]string) string {
	var out strings.Builder
	for _, path := range slices.Sorted(maps.Keys(found)) {
		fmt.Fprintf(&out, "%s: %s\n", path, strings.Join(found[path], "; "))
	}
	return out.String()
}
