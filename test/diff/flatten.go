package diff

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages/batch"
	"kagami/messages/wire"
)

// flatResponse maps the field paths of a response, such as Topics[x].Partitions[0].ErrorCode, to
// normalized values.
type flatResponse map[string]string

// identityFields are the names of the fields that identify an element of a list in a response.
// Elements are paired by these fields instead of by index, because neither cluster guarantees their
// order.
var identityFields = []string{
	"ApiKey", "Topic", "TopicName", "TopicID", "Partition", "ResourceType", "ResourceName", "Name", "Key", "NodeID",
	"BrokerID", "GroupID", "Group", "Dir",
	"TransactionalID", "ProducerID", "User", "MemberID", "EntityType", "Type",
}

// flatten converts the result of a request to a map from field paths to normalized values. It uses
// s to replace topic and producer IDs with names.
func flatten(s *side, o outcome) flatResponse {
	out := flatResponse{}
	if o.failure != "" {
		out["response"] = o.failure
		return out
	}
	out["response"] = "received"
	s.flattenStruct(out, "", reflect.ValueOf(o.resp).Elem())
	return out
}

func joinPath(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}

func (s *side) flattenStruct(out flatResponse, path string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		t := v.Type()
		for i := range t.NumField() {
			f := t.Field(i)
			if !f.IsExported() || f.Name == "Version" || f.Name == "UnknownTags" {
				continue
			}
			s.flattenField(out, joinPath(path, f.Name), f.Name, v.Field(i))
		}
	default:
		s.flattenField(out, path, "", v)
	}
}

func (s *side) flattenField(out flatResponse, path, name string, v reflect.Value) {
	if text, ok := s.normalize(name, v); ok {
		out[path] = text
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			out[path] = "null"
			return
		}
		s.flattenField(out, path, name, v.Elem())
	case reflect.Struct:
		s.flattenStruct(out, path, v)
	case reflect.Slice:
		s.flattenList(out, path, v)
	default:
		out[path] = fmt.Sprint(v.Interface())
	}
}

func (s *side) flattenList(out flatResponse, path string, v reflect.Value) {
	if v.Len() == 0 {
		out[path] = "no elements"
		return
	}
	elem := v.Type().Elem()
	if elem.Kind() != reflect.Struct {
		items := make([]string, v.Len())
		for i := range v.Len() {
			items[i] = fmt.Sprint(reflect.Indirect(v.Index(i)).Interface())
		}
		if strings.Contains(path, "__consumer_offsets") {
			slices.Sort(items) // the clusters may list __consumer_offsets partitions in any order
		}
		out[path] = "[" + strings.Join(items, " ") + "]"
		return
	}
	seen := map[string]int{}
	for i := range v.Len() {
		label := s.elementLabel(v.Index(i))
		if label == "" {
			label = fmt.Sprint(i)
		}
		if seen[label]++; seen[label] > 1 {
			label = fmt.Sprintf("%s#%d", label, seen[label])
		}
		at := fmt.Sprintf("%s[%s]", path, label)
		out[at] = "present"
		s.flattenStruct(out, at, v.Index(i))
	}
}

// elementLabel returns a label that identifies a list element, built from its identityFields such
// as the topic name. It returns "" if the element has none of them.
func (s *side) elementLabel(v reflect.Value) string {
	var parts []string
	for _, name := range identityFields {
		f := v.FieldByName(name)
		if !f.IsValid() {
			continue
		}
		if text, ok := s.normalize(name, f); ok {
			if text != "none" && text != "some id" {
				parts = append(parts, text)
			}
			continue
		}
		if f.Kind() == reflect.Pointer {
			if f.IsNil() {
				continue
			}
			f = f.Elem()
		}
		if f.Kind() == reflect.Slice || f.Kind() == reflect.Struct {
			continue
		}
		parts = append(parts, fmt.Sprint(f.Interface()))
	}
	if f := v.FieldByName("Entity"); f.IsValid() && f.Kind() == reflect.Slice {
		for i := range f.Len() {
			parts = append(parts, s.elementLabel(f.Index(i)))
		}
		slices.Sort(parts)
	}
	return strings.Join(parts, " ")
}

// normalize formats values that legitimately differ between clusters, such as IDs, timestamps and
// error messages. It returns false for values that are compared as they are.
func (s *side) normalize(name string, v reflect.Value) (string, bool) {
	switch x := v.Interface().(type) {
	case [16]byte:
		switch known, ok := s.names[x]; {
		case x == [16]byte{}:
			return "none", true
		case ok:
			return "id of " + s.baseName(known), true
		default:
			return "some id", true
		}
	case string:
		return s.normalizeString(name, x), true
	case *string:
		if x == nil {
			return "null", true
		}
		return s.normalizeString(name, *x), true
	case int16:
		if strings.HasSuffix(name, "ErrorCode") {
			return formatErrorCode(x), true
		}
	case []byte:
		if name == "RecordBatches" || name == "Records" {
			return summarizeBatches(x), true
		}
		if x == nil {
			return "null", true
		}
		return fmt.Sprintf("%d bytes %s", len(x), hex.EncodeToString(x[:min(len(x), 64)])), true
	case int32:
		switch name {
		case "Port":
			return "a port", true
		case "SessionID":
			return normalizePositive(int64(x)), true
		}
	case int64:
		varying := []string{
			"ProducerID", "FinalizedFeaturesEpoch", "TotalBytes", "UsableBytes", "LogAppendTime", "Timestamp",
			"LastTimestamp", "StartTimestamp",
		}
		if slices.Contains(varying, name) {
			if strings.HasSuffix(name, "Timestamp") || name == "LogAppendTime" {
				return normalizeTime(x), true
			}
			if name == "ProducerID" && x >= 0 {
				if txn, ok := s.producers[x]; ok {
					return "id of " + txn, true
				}
				return "an id", true
			}
			return normalizePositive(x), true
		}
	}
	return "", false
}

func (s *side) normalizeString(name, x string) string {
	switch name {
	case "ErrorMessage", "AcknowledgeErrorMessage", "Documentation":
		if x == "" {
			return "empty"
		}
		return "a message"
	case "MemberID":
		if len(x) == len("m1") {
			// The test chose this short member ID itself. Unlike a generated ID, it must be equal
			// on both clusters, so compare it literally.
			return fmt.Sprintf("%q", x)
		}
	}
	switch name {
	case "Host", "ClusterID", "Rack", "Dir", "MemberID", "LeaderID", "ClientHost":
		if x == "" {
			return "empty"
		}
		return "some"
	}
	return fmt.Sprintf("%q", s.baseName(x))
}

var versionSuffix = regexp.MustCompile(`-v\d+\b`)

// baseName removes the prefix and the "-vN" suffix that scopedName and versionedName add to make a
// resource name unique.
func (s *side) baseName(name string) string {
	return versionSuffix.ReplaceAllString(strings.ReplaceAll(name, s.prefix, ""), "")
}

func normalizePositive(x int64) string {
	switch {
	case x < 0:
		return fmt.Sprint(x)
	case x == 0:
		return "0"
	default:
		return "above 0"
	}
}

// normalizeTime formats a timestamp from the past 24 hours or the next hour as "now", and any other
// timestamp as a number.
func normalizeTime(x int64) string {
	if age := time.Since(time.UnixMilli(x)); age > -time.Hour && age < 24*time.Hour {
		return "now"
	}
	return fmt.Sprint(x)
}

func formatErrorCode(x int16) string {
	if x == 0 {
		return "0"
	}
	if x == wire.CodeClusterMirrorAuthorizationFailed {
		return fmt.Sprintf("%d CLUSTER_MIRROR_AUTHORIZATION_FAILED", x)
	}
	if e := kerr.TypedErrorForCode(x); e != nil {
		return fmt.Sprintf("%d %s", x, e.Message)
	}
	return fmt.Sprint(x)
}

// summarizeBatches summarizes each batch of a fetched record set, ignoring its leader epoch.
func summarizeBatches(b []byte) string {
	if b == nil {
		return "null"
	}
	var out []string
	for len(b) > 0 {
		if len(b) < 61 {
			out = append(out, fmt.Sprintf("%d bytes of a batch", len(b)))
			break
		}
		size := 12 + int(binary.BigEndian.Uint32(b[8:]))
		if size > len(b) || b[16] != 2 {
			out = append(out, fmt.Sprintf("%d bytes of a batch at %d, magic %d",
				len(b), binary.BigEndian.Uint64(b), b[16]))
			break
		}
		attributes := binary.BigEndian.Uint16(b[21:])
		crc := fmt.Sprintf("%08x", binary.BigEndian.Uint32(b[17:]))
		switch {
		case attributes&batch.AttrLogAppendTime != 0:
			crc = "ignored (log append time)"
		case int64(binary.BigEndian.Uint64(b[43:])) >= 0:
			crc = fmt.Sprintf("ignored (producer ID), epoch %d, sequence %d",
				int16(binary.BigEndian.Uint16(b[51:])), int32(binary.BigEndian.Uint32(b[53:])))
		}
		out = append(out, fmt.Sprintf("batch at %d, %d bytes, attributes %d, crc %s",
			binary.BigEndian.Uint64(b), size, attributes, crc))
		b = b[size:]
	}
	return "[" + strings.Join(out, "; ") + "]"
}

// difference is a field whose value differs between the two responses.
type difference struct {
	key           int16
	step          string
	version       int16
	path          string
	kafka, kagami string
}

const absent = "absent"

// compare returns the fields that differ between two responses. A list element that only one
// response has counts as one difference, not one per field.
func compare(kafka, kagami flatResponse) []difference {
	var out []difference
	all := maps.Clone(kafka)
	maps.Copy(all, kagami)
	var gone []string
	for _, path := range slices.Sorted(maps.Keys(all)) {
		a, inA := kafka[path]
		b, inB := kagami[path]
		isParent := func(p string) bool { return strings.HasPrefix(path, p+".") }
		if (a == b && inA == inB) || slices.ContainsFunc(gone, isParent) {
			continue
		}
		if !inA {
			a = absent
		}
		if !inB {
			b = absent
		}
		if inA != inB && strings.HasSuffix(path, "]") {
			gone = append(gone, path)
		}
		if inA != inB && (a == "no elements" || b == "no elements") {
			// Do not report the empty list itself, because each element of the other cluster's list
			// is already reported as a difference.
			continue
		}
		out = append(out, difference{path: path, kafka: a, kagami: b})
	}
	return out
}
