package messages

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
)

// Quota entity types (KIP-546).
const (
	QuotaUser     = "user"
	QuotaClientID = "client-id"
	QuotaIP       = "ip"
)

// Quota names. They limit, in order: bytes produced and fetched per second, request handling time
// as a percentage of one CPU, partitions created or deleted per second, and new connections per
// second.
const (
	QuotaProduceRate  = "producer_byte_rate"
	QuotaFetchRate    = "consumer_byte_rate"
	QuotaRequests     = "request_percentage"
	QuotaMutationRate = "controller_mutation_rate"
	QuotaConnections  = "connection_creation_rate"
)

// QuotaPart is one component of a QuotaEntity. It is either absent, the default entity, or a name.
type QuotaPart struct {
	Set     bool
	Default bool
	Name    string
}

// QuotaEntity is the subject of a quota: a user, a client ID, both, or an IP address. It can be
// used as a map key.
type QuotaEntity struct {
	User, ClientID, IP QuotaPart
}

// Part returns the component for an entity type, or nil if the type is unknown.
func (e *QuotaEntity) Part(entityType string) *QuotaPart {
	switch entityType {
	case QuotaUser:
		return &e.User
	case QuotaClientID:
		return &e.ClientID
	case QuotaIP:
		return &e.IP
	default:
		return nil
	}
}

// QuotaTypes returns the entity types in order.
func QuotaTypes() []string { return []string{QuotaUser, QuotaClientID, QuotaIP} }

// Compare orders entities by user, client ID and IP address.
func (e QuotaEntity) Compare(o QuotaEntity) int {
	part := func(a, b QuotaPart) int {
		return cmp.Or(compareBool(a.Set, b.Set), compareBool(a.Default, b.Default), cmp.Compare(a.Name, b.Name))
	}
	return cmp.Or(part(e.User, o.User), part(e.ClientID, o.ClientID), part(e.IP, o.IP))
}

func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	default:
		return 1
	}
}

// String describes the entity, such as "user=alice,client-id=<default>".
func (e QuotaEntity) String() string {
	var parts []string
	for _, typ := range QuotaTypes() {
		if part := e.Part(typ); part.Set {
			parts = append(parts, typ+"="+cmp.Or(part.Name, "<default>"))
		}
	}
	return strings.Join(parts, ",")
}

// CheckQuota returns nil if a limit may be set on the entity, else an error that wraps
// ErrInvalidRequest.
func CheckQuota(e QuotaEntity, key string, value float64) error {
	allowed := []string{QuotaProduceRate, QuotaFetchRate, QuotaRequests, QuotaMutationRate}
	if e.IP.Set {
		allowed = []string{QuotaConnections}
	}
	if e.IP.Set && !e.IP.Default {
		if _, err := netip.ParseAddr(e.IP.Name); err != nil {
			return fmt.Errorf("%w: %q is not an IP address", ErrInvalidRequest, e.IP.Name)
		}
	}
	if !slices.Contains(allowed, key) {
		return fmt.Errorf("%w: quota %q does not apply to this entity, want one of %v", ErrInvalidRequest, key, allowed)
	}
	integral := key != QuotaRequests && key != QuotaMutationRate
	switch {
	case math.IsNaN(value) || math.IsInf(value, 0) || value <= 0:
		return fmt.Errorf("%w: quota %s is %v, want a number above 0", ErrInvalidRequest, key, value)
	case integral && value != math.Trunc(value):
		return fmt.Errorf("%w: quota %s is %v, want a whole number", ErrInvalidRequest, key, value)
	case key == QuotaConnections && value > math.MaxInt32, value > math.MaxInt64:
		return fmt.Errorf("%w: quota %s is %v, which is out of range", ErrInvalidRequest, key, value)
	}
	return nil
}

// AlterClientQuotas sets and removes quotas. The outcome has one item per entry.
type AlterClientQuotas struct {
	Entries      []QuotaEntry
	ValidateOnly bool
}

// QuotaEntry lists the quota changes of one entity.
type QuotaEntry struct {
	Entity QuotaEntity
	Values []QuotaValue
}

// QuotaValue sets one quota, or removes it if Value is nil.
type QuotaValue struct {
	Key   string
	Value *float64
}

func (AlterClientQuotas) command() {}
