package broker

// kmsg allocates every array at its declared length and keeps unknown tagged fields in maps, so a
// request must be measured before it is decoded. That needs its wire layout, which kmsg does not
// publish. This file derives the layout from the encoder: it changes one field of a request at a time
// and observes how the encoding changes. New APIs and versions therefore need no code here.

import (
	"bytes"
	"reflect"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

type fieldKind int8

const (
	fieldFixed fieldKind = iota + 1 // a number, boolean or UUID
	fieldString
	fieldBytes // also an array of int8, which has the same encoding
	fieldArray
	fieldStruct
	fieldNullableStruct // a struct after one byte, which is -1 for null
)

// fieldLayout describes the encoding of a field that is not tagged.
type fieldLayout struct {
	kind   fieldKind
	size   int           // bytes of a fieldFixed
	fields []fieldLayout // a struct's fields in wire order, or an array's element
}

// requestLayout describes the encoding of one version of a request.
type requestLayout struct {
	fields   []fieldLayout
	flexible bool
}

var requestLayouts sync.Map // *requestLayout by [2]int16{key, version}

func (a *api) layout(version int16) *requestLayout {
	id := [2]int16{a.key, version}
	if l, ok := requestLayouts.Load(id); ok {
		return l.(*requestLayout)
	}
	req := a.newRequest(version)
	l := &requestLayout{fields: layoutProbe{req}.structFields(reflect.ValueOf(req).Elem()), flexible: req.IsFlexible()}
	requestLayouts.Store(id, l)
	return l
}

// layoutProbe finds the layout of values inside req, which it modifies.
type layoutProbe struct{ req kmsg.Request }

func (p layoutProbe) structFields(v reflect.Value) (out []fieldLayout) {
	root := v.Addr().Interface() == any(p.req)
	if d, ok := reflect.TypeAssert[interface{ Default() }](v.Addr()); ok && !root {
		d.Default() // a tagged field is omitted only while it has its default
	}
	for i := range v.NumField() {
		if f := v.Type().Field(i); f.Type == reflect.TypeFor[kmsg.Tags]() || (root && f.Name == "Version") {
			continue
		}
		if l, inline := p.field(v.Field(i)); inline {
			out = append(out, l)
		}
	}
	return out
}

// field returns the layout of v. inline is false if this version lacks the field, so that changing it
// has no effect, or if the field is tagged, so that its first change also adds a tag.
func (p layoutProbe) field(v reflect.Value) (l fieldLayout, inline bool) {
	original := reflect.New(v.Type()).Elem()
	original.Set(v)
	defer v.Set(original)
	before := p.req.AppendTo(nil)
	growth := func() int { return len(p.req.AppendTo(nil)) - len(before) }
	switch t := v.Type(); {
	case t.Kind() == reflect.Struct:
		l = fieldLayout{kind: fieldStruct, fields: p.structFields(v)}
		return l, len(l.fields) > 0
	case t.Kind() == reflect.Pointer && t.Elem().Kind() == reflect.Struct:
		v.Set(reflect.New(t.Elem()))
		return fieldLayout{kind: fieldNullableStruct, fields: p.structFields(v.Elem())}, growth() > 0
	case t.Kind() == reflect.Pointer:
		v.Set(reflect.ValueOf(new("a")))
		return fieldLayout{kind: fieldString}, growth() == 1
	case t.Kind() == reflect.String:
		v.SetString(v.String() + "a")
		return fieldLayout{kind: fieldString}, growth() == 1
	case t.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(t, 2, 2))
		two := growth()
		v.SetLen(1)
		if one := growth(); one == 0 || two != 2*one {
			return l, false
		}
		if t.Elem().Size() == 1 {
			return fieldLayout{kind: fieldBytes}, true
		}
		element, _ := p.field(v.Index(0))
		return fieldLayout{kind: fieldArray, fields: []fieldLayout{element}}, true
	default:
		changeFixed(v)
		return fieldLayout{kind: fieldFixed, size: int(t.Size())}, growth() == 0 &&
			!bytes.Equal(before, p.req.AppendTo(nil))
	}
}

// changeFixed gives a number, boolean or UUID another value.
func changeFixed(v reflect.Value) {
	switch {
	case v.CanInt():
		v.SetInt(v.Int() ^ 1)
	case v.CanUint():
		v.SetUint(v.Uint() ^ 1)
	case v.CanFloat():
		v.SetFloat(v.Float() + 1)
	case v.Kind() == reflect.Bool:
		v.SetBool(!v.Bool())
	default:
		changeFixed(v.Index(0))
	}
}
