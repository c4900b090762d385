package show

import (
	"cmp"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/zodb"
)

// renderChange appends the line that compares the record of it with its earlier revision.
func (p *Printer) renderChange(buf []byte, it *item, transaction []byte) []byte {
	l := it.newLine(buf, transaction)
	if it.path != "" {
		l.text(`,"path":`, it.path)
		l.endHeading()
	}
	var before, after *zodb.Object
	if it.data != nil {
		after, l.err = p.decode(&l, it.data)
	}
	err := it.err
	if it.earlier.Data != nil && l.err == nil {
		before, err = p.decode(&l, it.earlier.Data)
	}
	if l.err == nil && err != nil {
		l.err = fmt.Errorf("previous revision: %w", err)
	}
	if l.err == nil {
		l.compare(before, after)
	}
	return p.finishItem(&l, it)
}

// compare appends the differences between two revisions, and reports whether there are any. A revision is nil
// if the object did not exist.
func (l *line) compare(before, after *zodb.Object) bool {
	if o := cmp.Or(after, before); o != nil {
		l.list(`,"@cls":`, o.Class.Module, o.Class.Name)
	}
	start := len(l.buf)
	switch {
	case after == nil:
		l.raw(`,"deleted":true`)
	case before == nil:
		l.raw(`,"created":true`)
	case before.Class != after.Class:
		l.list(`,"old_cls":`, before.Class.Module, before.Class.Name)
	}
	l.raw(`,"changes":[`)
	l.changes(before, after)
	l.raw("]")
	return l.err != nil || len(l.buf) > start+len(`,"changes":[]`)
}

// changes appends the attributes or items that differ. If a revision has neither, it compares the whole states.
func (l *line) changes(before, after *zodb.Object) {
	api := opening.Private[*zodb.Decoder]()
	values := api.NewComparer()
	defer func() { l.err = cmp.Or(values.Err(), l.err) }()
	oldPairs, _, oldKeyed := api.Entries(before)
	newPairs, _, newKeyed := api.Entries(after)
	if !oldKeyed || !newKeyed {
		if !values.Equal(stateOf(before), stateOf(after)) {
			l.change(absent{}, stateOf(before), stateOf(after))
		}
		return
	}
	// Entries has the items of a mapping only while it has no other attributes.
	oldState, _ := stateOf(before).(*zodb.Dict)
	newState, _ := stateOf(after).(*zodb.Dict)
	if oldState != nil && newState != nil && len(oldState.Pairs) != len(newState.Pairs) {
		oldPairs, newPairs = oldState.Pairs, newState.Pairs
	}
	kept := make([]bool, len(newPairs))
	for i, j := range values.Match(oldPairs, newPairs) {
		var now any = absent{}
		if j >= 0 {
			now, kept[j] = newPairs[j].Value, true
		}
		if l.err == nil && !values.Equal(oldPairs[i].Value, now) {
			l.change(oldPairs[i].Key, oldPairs[i].Value, now)
		}
	}
	for j, p := range newPairs {
		if !kept[j] {
			l.change(p.Key, absent{}, p.Value)
		}
	}
}

func stateOf(o *zodb.Object) any {
	if o == nil {
		return absent{}
	}
	return o.State
}

// change appends an element to the list of changes.
func (l *line) change(key, before, after any) {
	if l.err != nil {
		return
	}
	if l.buf[len(l.buf)-1] != '[' {
		l.raw(",")
	}
	start := len(l.buf)
	l.value(`,"key":`, key)
	l.value(`,"old":`, before)
	l.value(`,"new":`, after)
	l.buf[start] = '{' // instead of the first comma
	l.raw("}")
}
