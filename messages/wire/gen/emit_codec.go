package main

import (
	"fmt"
	"sort"
)

// taggedFields returns the tagged fields in wire order, which is ascending by tag.
func taggedFields(fields []*field) []*field {
	var out []*field
	for _, f := range fields {
		if f.Tag != nil {
			out = append(out, f)
		}
	}
	sort.Slice(out, func(i, j int) bool { return *out[i].Tag < *out[j].Tag })
	return out
}

func (e *emitter) emitStructEncoder(name string, fields []*field) {
	e.linef("func (m *%s) append(dst []byte, %s int16) []byte {", name, e.versionParameter(fields))
	for _, f := range fields {
		if f.Tag == nil {
			e.emitVersionGuard(f, func() { e.appendField(f, "dst") })
		}
	}
	e.emitFlexibleGuard(func() {
		if ts := taggedFields(fields); len(ts) == 0 {
			e.linef("dst = appendUnknownTags(dst, &m.UnknownTags)")
		} else {
			e.linef("var t tagWriter")
			for _, f := range ts {
				e.emitVersionGuard(f, func() {
					e.linef("if %s {", notDefaultExpr(f))
					e.appendField(f, "t.buf")
					e.linef("t.end(%d)\n}", *f.Tag)
				})
			}
			e.linef("dst = t.append(dst, &m.UnknownTags)")
		}
	})
	e.linef("return dst\n}\n")
}

// emitFlexibleGuard calls body to emit code that applies only to the flexible versions, if there are any.
func (e *emitter) emitFlexibleGuard(body func()) {
	switch flex := e.flexibleExpr(); flex {
	case "false":
	case "true":
		e.linef("")
		body()
		e.linef("")
	default:
		e.linef("if %s {", flex)
		body()
		e.linef("}")
	}
}

// versionParameter returns the name of the message version in the generated encoder and decoder of a struct with the
// given fields. It is "_" if they do not refer to it.
func (e *emitter) versionParameter(fields []*field) string {
	if f := e.flexibleExpr(); f != "true" && f != "false" {
		return "v"
	}
	for _, f := range fields {
		inSomeVersions := f.vers.overlaps(e.m.valid) && !f.vers.covers(e.m.valid)
		nullableInSomeVersions := !f.nullable.empty() && !f.nullable.covers(e.m.valid)
		if f.isStruct || inSomeVersions || nullableInSomeVersions {
			return "v"
		}
	}
	return "_"
}

func notDefaultExpr(f *field) string {
	n := "m." + goName(f.Name)
	switch {
	case f.array && !f.nullable.empty(), f.isNullableStruct():
		return n + " != nil"
	case f.array || f.elem == "bytes":
		return "len(" + n + ") > 0"
	case f.elem == "uuid":
		return "!" + n + ".IsZero()"
	case f.isStruct:
		return "true"
	case f.elem == "bool" && f.def == "false":
		return n
	case f.elem == "bool":
		return "!" + n
	default:
		return n + " != " + f.def
	}
}

// nullableExpr returns the Go expression for "f may be null in this version", or "" if f is never
// nullable.
func (e *emitter) nullableExpr(f *field) string {
	switch {
	case f.nullable.empty():
		return ""
	case f.nullable.covers(e.m.valid):
		return "true"
	default:
		return fmt.Sprintf("v >= %d", f.nullable.lo)
	}
}

func (e *emitter) appendField(f *field, dst string) {
	n := "m." + goName(f.Name)
	flex := e.flexibleExpr()
	null := e.nullableExpr(f)
	if f.array {
		if null == "" {
			e.linef("%s = appendArrayLen(%s, len(%s), %s)", dst, dst, n, flex)
		} else {
			e.linef("%s = appendNullableArrayLen(%s, len(%s), %s == nil && %s, %s)", dst, dst, n, n, null, flex)
		}
		e.linef("for i := range %s {", n)
		e.appendValue(f, dst, n+"[i]", "")
		e.linef("}")
		return
	}
	e.appendValue(f, dst, n, null)
}

func (e *emitter) appendValue(f *field, dst, n, null string) {
	flex := e.flexibleExpr()
	switch {
	case f.isNullableStruct():
		e.linef("if %s == nil {\n%s = kbin.AppendInt8(%s, -1)\n} else {\n%s = %s.append(kbin.AppendInt8(%s, 1), v)\n}",
			n, dst, dst, dst, n, dst)
	case f.isStruct:
		e.linef("%s = %s.append(%s, v)", dst, n, dst)
	case f.elem == "string" && null != "":
		e.linef("%s = appendNullableString(%s, %s, %s, %s)", dst, dst, n, null, flex)
	case f.elem == "string":
		e.linef("%s = appendString(%s, %s, %s)", dst, dst, n, flex)
	case f.elem == "bytes" && null != "":
		e.linef("%s = appendNullableBytes(%s, %s, %s, %s)", dst, dst, n, null, flex)
	case f.elem == "bytes":
		e.linef("%s = appendBytes(%s, %s, %s)", dst, dst, n, flex)
	case f.elem == "uuid":
		e.linef("%s = append(%s, %s[:]...)", dst, dst, n)
	default:
		e.linef("%s = kbin.Append%s(%s, %s)", dst, goName(f.elem), dst, n)
	}
}

func (e *emitter) emitStructDecoder(name string, fields []*field) {
	e.linef("func (m *%s) read(r *reader, %s int16) {", name, e.versionParameter(fields))
	for _, f := range fields {
		if f.Tag == nil {
			e.emitVersionGuard(f, func() { e.readField(f, "r") })
		}
	}
	e.emitFlexibleGuard(func() {
		if ts := taggedFields(fields); len(ts) == 0 {
			e.linef("r.unknownTags(&m.UnknownTags)")
		} else {
			e.linef("for it := r.tags(); it.next(r); {\nt := &it.value\nswitch it.tag {")
			for _, f := range ts {
				e.linef("case %d:", *f.Tag)
				e.readField(f, "t")
				e.linef("it.done(r)")
			}
			e.linef("default:\nit.keep(r, &m.UnknownTags)\n}\n}")
		}
	})
	e.linef("}\n")
}

func (e *emitter) readField(f *field, r string) {
	n := "m." + goName(f.Name)
	flex := e.flexibleExpr()
	null := e.nullableExpr(f)
	if !f.array {
		e.readValue(f, r, n, null)
		return
	}
	fn := "arrayLen"
	if null != "" {
		fn = "nullableArrayLen"
		flex = null + ", " + flex
	}
	elem := f.elemType()
	e.linef("if n := %s.%s(%d, %s); n >= 0 {", r, fn, e.minSize(f), flex)
	e.linef("%s = make([]%s, 0, min(n, prealloc))", n, elem)
	e.linef("for ; n > 0 && %s.err == nil; n-- {\nvar e %s", r, elem)
	if f.isStruct {
		e.linef("e.Default()")
	}
	e.readValue(f, r, "e", "")
	e.linef("%s = append(%s, e)\n}\n}", n, n)
}

func (e *emitter) readValue(f *field, r, n, null string) {
	flex := e.flexibleExpr()
	switch {
	case f.isNullableStruct():
		e.linef("if %s.int8() >= 0 {\n%s = &%s{}\n%s.Default()\n%s.read(%s, v)\n}", r, n, f.elem, n, n, r)
	case f.isStruct:
		e.linef("%s.read(%s, v)", n, r)
	case f.elem == "string" && null != "":
		e.linef("%s = %s.nullableString(%s, %s)", n, r, null, flex)
	case f.elem == "string":
		e.linef("%s = %s.string(%s)", n, r, flex)
	case f.elem == "bytes" && null != "":
		e.linef("%s = %s.nullableBytes(%s, %s)", n, r, null, flex)
	case f.elem == "bytes":
		e.linef("%s = %s.bytes(%s)", n, r, flex)
	default:
		e.linef("%s = %s.%s()", n, r, f.elem)
	}
}

// minSize returns the smallest encoded size of an array element in any version. Decoders use it to
// reject impossible array lengths.
func (e *emitter) minSize(f *field) int {
	flexible := !e.m.flexible.empty()
	if !f.isStruct {
		return minPrimitiveSize(f.elem, flexible)
	}
	fields := f.Fields
	for _, c := range e.m.CommonStructs {
		if e.m.Name+goName(c.Name) == f.elem {
			fields = c.Fields
		}
	}
	size := 0
	for _, g := range fields {
		switch {
		case g.Tag != nil || !g.vers.covers(e.m.valid):
		case g.array && flexible, g.isNullableStruct():
			size++
		case g.array:
			size += 4
		default:
			size += e.minSize(g)
		}
	}
	if e.m.flexible.covers(e.m.valid) {
		size++
	}
	return max(size, 1)
}

func minPrimitiveSize(t string, flexible bool) int {
	switch t {
	case "int16", "uint16":
		return 2
	case "int32":
		return 4
	case "int64", "float64":
		return 8
	case "uuid":
		return 16
	case "string":
		if flexible {
			return 1
		}
		return 2
	case "bytes":
		if flexible {
			return 1
		}
		return 4
	default:
		return 1
	}
}

// emitRegistry generates the functions that look up messages by API key, record type or name.
func emitRegistry(msgs []*message) ([]byte, error) {
	e := &emitter{m: &message{}}
	list := func(doc, sig, typ string) {
		e.linef("%s\nfunc %s {\nswitch key {", doc, sig)
		for _, m := range msgs {
			if m.Type == typ {
				e.linef("case %d:\nreturn NewPtr%s()", *m.APIKey, m.Name)
			}
		}
		e.linef("default:\nreturn nil\n}\n}\n")
	}
	list("// RequestForKey returns an empty request for an API key of the KIP, nil for any other key.",
		"RequestForKey(key int16) kmsg.Request", "request")
	list("// ResponseForKey returns an empty response for an API key of the KIP, nil for any other key.",
		"ResponseForKey(key int16) kmsg.Response", "response")
	list("// NewMetadataRecord returns an empty metadata record of a type, nil for an unknown type.",
		"NewMetadataRecord(key int16) MetadataRecord", "metadata")
	e.linef("// allMessages returns one empty message of every schema, by name.\nfunc allMessages() map[string]codec " +
		"{\nreturn map[string]codec{")
	for _, m := range msgs {
		e.linef("%q: NewPtr%s(),", m.Name, m.Name)
	}
	e.linef("}\n}\n")
	e.linef("// metadataRecordName is the schema's name of a record type, \"\" if unknown.\nfunc " +
		"metadataRecordName(key int16) string {\nswitch key {")
	for _, m := range msgs {
		if m.Type == "metadata" {
			e.linef("case %d:\nreturn %q", *m.APIKey, m.Name)
		}
	}
	e.linef("default:\nreturn \"\"\n}\n}")
	return e.finish()
}
