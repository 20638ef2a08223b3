package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/internal/suggest"
	"kagami/messages"
)

// Type is the type of a config value. The numbers are those of DescribeConfigs v3.
type Type int8

// Config value types.
const (
	TypeBoolean  Type = 1
	TypeString   Type = 2
	TypeInt      Type = 3
	TypeShort    Type = 4
	TypeLong     Type = 5
	TypeDouble   Type = 6
	TypeList     Type = 7
	TypeClass    Type = 8
	TypePassword Type = 9
)

// String returns Kafka's name of the type.
func (t Type) String() string {
	switch t {
	case TypeBoolean:
		return "boolean"
	case TypeString:
		return "string"
	case TypeInt:
		return "int"
	case TypeShort:
		return "short"
	case TypeLong:
		return "long"
	case TypeDouble:
		return "double"
	case TypeList:
		return "list"
	case TypeClass:
		return "class"
	case TypePassword:
		return "password"
	default:
		return fmt.Sprintf("Type(%d)", int8(t))
	}
}

// Change describes where and when a config can be set.
type Change int8

const (
	// ChangeAlways configs can be set at run time. Node configs can also be set in the properties
	// file.
	ChangeAlways Change = iota + 1
	// ChangeRestart configs are read from the properties file at startup.
	ChangeRestart
	// ChangeDynamicOnly configs can be set only at run time.
	ChangeDynamicOnly
	// ChangeNever configs are maintained by the cluster and are read-only for clients.
	ChangeNever
)

// Def defines a config key. Definitions are shared and must not be modified.
type Def struct {
	Name    string
	Type    Type
	Default *string // nil if there is no default
	Doc     string
	Change  Change
	// Synonyms are the node configs that supply the value if this config is not set, in order of
	// precedence.
	Synonyms []Synonym

	check check
}

// Synonym names a node config that supplies the value of an unset topic or group config.
type Synonym struct {
	Name   string
	Factor int64 // converts the node config's unit, such as 3600000 for hours to ms; 0 means no conversion
}

// Sensitive reports whether the value must never be shown or logged.
func (d *Def) Sensitive() bool { return d.Type == TypePassword }

// ReadOnly reports whether clients are unable to change the config at run time.
func (d *Def) ReadOnly() bool { return d.Change == ChangeRestart || d.Change == ChangeNever }

// Valid describes the allowed values. It is empty if only the type restricts them.
func (d *Def) Valid() string { return d.check.text }

// valueBytesMax is Kafka's limit on the length of a config value.
const valueBytesMax = 32767

// CheckLength returns an error that wraps messages.ErrInvalidConfig if value is too long for any
// config.
func (d *Def) CheckLength(value string) error {
	if len(value) > valueBytesMax {
		return d.errorf("the value has %d bytes, at most %d are allowed", len(value), valueBytesMax)
	}
	return nil
}

// Check returns nil if value may be set, else an error that wraps
// messages.ErrInvalidConfig, names the key, and never shows a password.
func (d *Def) Check(value string) error {
	if err := d.CheckLength(value); err != nil {
		return err
	}
	if why := d.typeProblem(value); why != "" {
		return d.errorf("%s %s", d.quote(value), why)
	}
	if d.check.fn == nil {
		return nil
	}
	if why := d.check.fn(value); why != "" {
		return d.errorf("%s %s", d.quote(value), why)
	}
	return nil
}

func (d *Def) errorf(format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s", messages.ErrInvalidConfig, d.Name, fmt.Sprintf(format, args...))
}

func (d *Def) quote(value string) string {
	if d.Sensitive() {
		return "the value"
	}
	const most = 200
	if len(value) > most {
		value = value[:most] + "..."
	}
	return strconv.Quote(value)
}

func (d *Def) typeProblem(value string) string {
	v := strings.TrimSpace(value)
	var err error
	switch d.Type {
	case TypeBoolean:
		if !strings.EqualFold(v, "true") && !strings.EqualFold(v, "false") {
			return "is neither true nor false"
		}
	case TypeShort:
		_, err = strconv.ParseInt(v, 10, 16)
	case TypeInt:
		_, err = strconv.ParseInt(v, 10, 32)
	case TypeLong:
		_, err = strconv.ParseInt(v, 10, 64)
	case TypeDouble:
		if _, err := strconv.ParseFloat(v, 64); err != nil {
			return "is not a number"
		}
	case TypeString, TypeList, TypeClass, TypePassword:
	}
	switch {
	case errors.Is(err, strconv.ErrRange):
		return "is out of range of " + d.Type.String()
	case err != nil:
		return "is not a whole number"
	}
	return ""
}

// Set holds the config definitions of one resource type.
type Set struct {
	kind  string
	defs  map[string]*Def
	names []string // the keys of defs, sorted
	// crossCheck validates constraints that involve several keys. It may be nil.
	crossCheck func(v Values) error
}

func newSet(kind string, crossCheck func(Values) error, groups ...[]Def) *Set {
	s := &Set{kind: kind, defs: make(map[string]*Def), crossCheck: crossCheck}
	for _, g := range groups {
		for i := range g {
			d := &g[i]
			d.Change = cmp.Or(d.Change, ChangeAlways)
			s.defs[d.Name] = d
		}
	}
	s.names = slices.Sorted(maps.Keys(s.defs))
	return s
}

// Names returns all keys in sorted order, including internal ones.
func (s *Set) Names() []string { return s.names }

// Lookup returns the definition of a key, or nil if it isn't known.
func (s *Set) Lookup(name string) *Def { return s.defs[name] }

// Check validates one config. The error for an unknown key or an invalid value wraps
// messages.ErrInvalidConfig.
func (s *Set) Check(name, value string) error {
	d := s.defs[name]
	if d == nil {
		return s.unknownKeyError(name)
	}
	if s.kind == mirrorKind {
		return cmp.Or(CheckNoProviderReference(name, value), d.Check(value))
	}
	return d.Check(value)
}

func (s *Set) unknownKeyError(name string) error {
	if err := CheckNotMirrorMaker(name); err != nil && s.kind == mirrorKind {
		return err
	}
	err := fmt.Errorf("%w: unknown %s config %q", messages.ErrInvalidConfig, s.kind, name)
	if closest := s.closest(name); closest != "" {
		return fmt.Errorf("%w; did you mean %s?", err, closest)
	}
	return err
}

// closest returns the known key that is most similar to name, or "" if none is similar.
func (s *Set) closest(name string) string {
	return suggest.Closest(name, s.names)
}

// Validate checks all configs and reports every error in key order, each wrapping
// messages.ErrInvalidConfig. Use [Set.Settable] to check whether a client may set a key.
func (s *Set) Validate(configs map[string]string) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(configs)) {
		if err := s.Check(name, configs[name]); err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) == 0 && s.crossCheck != nil {
		return s.crossCheck(Values{set: s, values: configs})
	}
	return errors.Join(errs...)
}

// Settable returns nil if a client may set or delete the key at run time, else
// an error that wraps messages.ErrInvalidConfig.
func (s *Set) Settable(name string) error {
	d := s.defs[name]
	switch {
	case d == nil:
		return s.unknownKeyError(name)
	case d.Change == ChangeNever:
		return d.errorf("it is set by the cluster only")
	case d.Change == ChangeRestart:
		return d.errorf("it can't be changed at run time: set it in the node's file and restart the node")
	default:
		return nil
	}
}
