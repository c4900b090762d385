package show

import (
	"cmp"
	"fmt"

	"github.com/zeoraid/raidstorage/zodb"
)

// renderChange appends the line that compares the record of it with its earlier revision.
func (p *Printer) renderChange(buf []byte, it *item, transaction []byte) []byte {
	l := newLine(buf, it.oid, it.tid, transaction)
	var before, after *zodb.Object
	err := it.err
	if it.earlier.Data != nil {
		before, err = p.decode(it.earlier.Data)
	}
	if it.data != nil {
		after, l.err = p.decode(it.data)
	}
	if l.err == nil && err != nil {
		l.err = fmt.Errorf("previous revision: %w", err)
	}
	if l.err == nil {
		l.compare(before, after)
	}
	return p.finish(&l)
}

// compare appends the differences between two revisions. A revision is nil if the object did not exist.
func (l *line) compare(before, after *zodb.Object) {
	if o := cmp.Or(after, before); o != nil {
		l.list(`,"@cls":`, o.Class.Module, o.Class.Name)
	}
	switch {
	case after == nil:
		l.raw(`,"deleted":true`)
	case before == nil:
		l.raw(`,"created":true`)
	case before.Class != after.Class:
		l.list(`,"old_cls":`, before.Class.Module, before.Class.Name)
	}
	l.raw(`,"changes":[`)
	separator := ""
	for _, c := range l.pairUp(before, after) {
		if c.old == c.new {
			continue
		}
		l.raw(separator)
		start := len(l.buf)
		l.encoded(`,"key":`, c.key)
		l.encoded(`,"old":`, c.old)
		l.encoded(`,"new":`, c.new)
		l.buf[start] = '{' // instead of the first comma
		l.raw("}")
		separator = ","
	}
	l.raw("]")
}

// change holds JSON. A field is empty if the key or value is absent.
type change struct{ key, old, new string }

// pairUp returns the values of both revisions by attribute or key. If a revision has neither, it returns the
// whole states.
func (l *line) pairUp(before, after *zodb.Object) []change {
	oldPairs, oldKeyed := entries(before)
	newPairs, newKeyed := entries(after)
	if !oldKeyed || !newKeyed {
		var whole change
		if before != nil {
			whole.old = l.encode(before.State)
		}
		if after != nil {
			whole.new = l.encode(after.State)
		}
		return []change{whole}
	}
	changes := make([]change, 0, len(oldPairs))
	positions := make(map[string]int, len(oldPairs))
	changeOf := func(key any) *change {
		encoded := l.encode(key)
		if _, known := positions[encoded]; !known {
			positions[encoded] = len(changes)
			changes = append(changes, change{key: encoded})
		}
		return &changes[positions[encoded]]
	}
	for _, p := range oldPairs {
		changeOf(p.Key).old = l.encode(p.Value)
	}
	for _, p := range newPairs {
		changeOf(p.Key).new = l.encode(p.Value)
	}
	return changes
}
