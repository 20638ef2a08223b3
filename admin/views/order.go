package views

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/messages"
)

// sortKey is a row's value in the column by which its list is sorted.
type sortKey struct {
	Number int64  `json:"n,omitempty"`
	Text   string `json:"t,omitempty"`
}

func number[N ~int | ~int32 | ~int64](n N) sortKey { return sortKey{Number: int64(n)} }

// measured returns the key of a value that is negative if unknown. That may hide any value, so it sorts as the highest.
func measured(n int64) sortKey {
	if n < 0 {
		n = math.MaxInt64
	}
	return sortKey{Number: n}
}

func severity(l protection.Level) sortKey {
	return number(-slices.Index([]protection.Level{
		protection.AtRisk, protection.CatchingUp, protection.Protected, protection.FailedOver,
	}, l))
}

// position is a row's place in a list. Name and Index are unique, and break ties.
type position struct {
	sortKey
	Name  string `json:"name"`
	Index int32  `json:"i,omitempty"`
}

// byName is the column by which lists are sorted by default.
const byName = "name"

// order says which page of a list is wanted.
type order struct {
	Column     string
	Descending bool
	After      *position // of the last row on the previous page; nil for the first page
}

func (o order) compare(a, b position) int {
	values := cmp.Or(cmp.Compare(a.Number, b.Number), strings.Compare(a.Text, b.Text))
	names := cmp.Or(strings.Compare(a.Name, b.Name), cmp.Compare(a.Index, b.Index))
	if o.Column == byName {
		values = names
	}
	if o.Descending {
		values = -values
	}
	return cmp.Or(values, names)
}

// list describes how rows of one type are sorted.
type list[Row any] struct {
	name    func(Row) (string, int32)
	columns map[string]func(Row) sortKey // besides byName
}

// parse reads the URL parameters "sort", which is a column with a leading "-" for descending order, and "after".
func (l list[Row]) parse(sort, after string) (o order, _ error) {
	if o.Column, o.Descending = strings.CutPrefix(cmp.Or(sort, byName), "-"); o.Column != byName &&
		l.columns[o.Column] == nil {
		return o, fmt.Errorf("%w: cannot sort by %q: use %s or %s",
			messages.ErrInvalidRequest, o.Column, strings.Join(slices.Sorted(maps.Keys(l.columns)), ", "), byName)
	}
	if after != "" && (json.Unmarshal([]byte(after), &o.After) != nil || o.After == nil) {
		return o, fmt.Errorf("%w: after=%q is not the cursor of a page", messages.ErrInvalidRequest, after)
	}
	return o, nil
}

func (l list[Row]) position(o order, row Row) (p position) {
	if key := l.columns[o.Column]; key != nil {
		p.sortKey = key(row)
	}
	p.Name, p.Index = l.name(row)
	return p
}

// pager selects one page from rows that arrive in any order. It holds at most two pages of them.
type pager[Row any] struct {
	list  list[Row]
	order order
	out   page[Row]
	last  *position // no row after it is on the page; nil until a page is full
}

func (l list[Row]) pager(o order) *pager[Row] {
	return &pager[Row]{list: l, order: o, out: page[Row]{Rows: []Row{}}}
}

func (p *pager[Row]) add(row Row) {
	p.out.Total++
	switch at := p.list.position(p.order, row); {
	case p.order.After != nil && p.order.compare(at, *p.order.After) <= 0:
		p.out.Start++
	case p.last == nil || p.order.compare(at, *p.last) < 0:
		p.out.Rows = append(p.out.Rows, row)
		if len(p.out.Rows) == 2*pageSize {
			p.trim()
		}
	}
}

func (p *pager[Row]) trim() {
	slices.SortFunc(p.out.Rows, func(a, b Row) int {
		return p.order.compare(p.list.position(p.order, a), p.list.position(p.order, b))
	})
	if len(p.out.Rows) >= pageSize {
		p.out.Rows = p.out.Rows[:pageSize]
		p.last = new(p.list.position(p.order, p.out.Rows[pageSize-1]))
	}
}

func (p *pager[Row]) page() page[Row] {
	p.trim()
	if p.last != nil && p.out.Start+pageSize < p.out.Total {
		cursor, _ := json.Marshal(p.last) // integers and strings always encode
		p.out.Next = string(cursor)
	}
	return p.out
}

// page returns one page of rows.
func (l list[Row]) page(o order, rows []Row) page[Row] {
	p := l.pager(o)
	for _, row := range rows {
		p.add(row)
	}
	return p.page()
}

// merge combines the pages that several nodes returned for the same order.
func (l list[Row]) merge(o order, pages []page[Row]) page[Row] {
	p := l.pager(o)
	for _, one := range pages {
		p.out.Rows = append(p.out.Rows, one.Rows...)
		p.out.Start = p.out.Start + one.Start
		p.out.Total = p.out.Total + one.Total
	}
	return p.page()
}
