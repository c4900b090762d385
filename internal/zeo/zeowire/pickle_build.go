package zeowire

import "github.com/zeoraid/raidstorage/internal/format/pickle"

// This file implements the opcodes that build containers.

// maxWork limits the values that are put into containers, summed over all levels. 64 bytes of data
// count as one value. The limit grows for pickles above 512 MiB, whose records count too.
const maxWork = 1 << 25

// hasGlobal reports whether v is a class or a tuple that contains one. That is valid as an argument
// of the functions that rebuild exceptions, but not in a message.
func (v Value) hasGlobal() bool {
	if v.kind == KindTuple {
		for _, item := range v.items {
			if item.kind == kindGlobal {
				return true
			}
		}
	}
	return v.kind == kindGlobal
}

// use returns the value of an entry that is about to be put into a container. It closes an object
// that is under construction.
func (m *pickleMachine) use(e entry) (entry, error) {
	if e.object == 0 {
		return e, nil
	}
	o := &m.objects[e.object-1]
	o.closed = true
	return entry{v: o.v, cost: o.cost}, nil
}

// add adds the cost of an item to c. It also limits the total work, because a pickle can discard a
// value and build it again.
func (m *pickleMachine) add(c *cost, item cost) error {
	c.depth = max(c.depth, item.depth+1)
	c.items += item.items
	c.bytes += item.bytes
	m.work += item.items + int(item.bytes/64)
	switch {
	case m.work > max(maxWork, len(m.body)/16)+m.maxItems:
		return m.fail("decoding work limit exceeded")
	case c.depth > m.maxDepth:
		return m.fail("nested too deeply")
	case c.items > m.maxItems:
		return m.fail("too many values")
	case c.bytes > m.maxBytes:
		return m.fail("too many bytes")
	}
	return nil
}

// collect pops n entries, adds their costs to c, and returns their values. If classes is set, as
// for tuples, the items themselves may be classes.
func (m *pickleMachine) collect(n int, c *cost, classes bool) ([]Value, error) {
	if n == 0 {
		return nil, nil
	}
	entries := m.stack[len(m.stack)-n:]
	items := m.d.alloc(n)
	for i := range entries {
		e := &entries[i]
		if e.object != 0 {
			used, err := m.use(*e)
			if err != nil {
				return nil, err
			}
			e = &used
		}
		if (e.v.kind == kindGlobal || e.v.kind == KindTuple) && e.v.hasGlobal() &&
			(!classes || e.v.kind == KindTuple) {
			return nil, m.fail("expected a value, found a class")
		}
		if err := m.add(c, e.cost); err != nil {
			return nil, err
		}
		items[i] = e.v
	}
	m.stack = m.stack[:len(m.stack)-n]
	return items, nil
}

// tuple replaces the top n entries with a tuple.
func (m *pickleMachine) tuple(n int) error {
	if n > 0 {
		floor := 0
		if k := len(m.marks); k > 0 {
			floor = m.marks[k-1]
		}
		if len(m.stack)-floor < n {
			return m.fail("the stack is empty")
		}
	}
	c := cost{depth: 1, items: 1}
	items, err := m.collect(n, &c, true)
	if err != nil {
		return err
	}
	return m.pushEntry(entry{v: Value{kind: KindTuple, items: items}, cost: c})
}

// fromMark executes an opcode that consumes all entries above the mark.
func (m *pickleMachine) fromMark(op byte) error {
	height, err := m.popMark()
	if err != nil {
		return err
	}
	n := len(m.stack) - height
	switch op {
	case pickle.PopMark:
		m.stack = m.stack[:height]
		return nil
	case pickle.Tuple:
		return m.tuple(n)
	}
	v := Value{kind: KindList}
	if op == pickle.Dict {
		v.kind = KindDict
	}
	o := object{v: v, cost: cost{depth: 1, items: 1}}
	if err := m.extendObject(&o, n); err != nil {
		return err
	}
	return m.pushObject(o)
}

// build pushes an empty container.
func (m *pickleMachine) build(v Value) error {
	return m.pushObject(object{v: v, cost: cost{depth: 1, items: 1}})
}

func (m *pickleMachine) pushObject(o object) error {
	if len(m.objects) >= m.maxItems {
		return m.fail("too many values")
	}
	m.objects = append(m.objects, o)
	return m.pushEntry(entry{object: int32(len(m.objects))})
}

// open returns the object at the top of the stack, which must be of the given kind and still under
// construction.
func (m *pickleMachine) open(kind Kind) (*object, error) {
	e, err := m.top()
	if err != nil {
		return nil, err
	}
	if e.object == 0 || m.objects[e.object-1].v.kind != kind {
		return nil, m.fail("opcode does not match its operand")
	}
	o := &m.objects[e.object-1]
	if o.closed {
		return nil, m.fail("value is modified after use")
	}
	return o, nil
}

// extend adds items to a list, or keys and values to a dict.
func (m *pickleMachine) extend(op byte) error {
	kind, height := KindList, len(m.stack)-1
	if op == pickle.SetItem || op == pickle.SetItems {
		kind, height = KindDict, len(m.stack)-2
	}
	if op == pickle.Appends || op == pickle.SetItems {
		var err error
		if height, err = m.popMark(); err != nil {
			return err
		}
	} else if n := len(m.marks); height < 0 || n > 0 && height < m.marks[n-1] {
		return m.fail("the stack is empty")
	}
	// The list is below its new items.
	items := len(m.stack) - height
	all := m.stack
	m.stack = m.stack[:height]
	o, err := m.open(kind)
	m.stack = all
	if err != nil {
		return err
	}
	return m.extendObject(o, items)
}

func (m *pickleMachine) extendObject(o *object, n int) error {
	if o.v.kind == KindDict && n%2 != 0 {
		return m.fail("key has no value")
	}
	items, err := m.collect(n, &o.cost, false)
	if err != nil {
		return err
	}
	if o.closed {
		return m.fail("value contains itself")
	}
	if o.v.kind == KindDict {
		for i := 0; i < n; i += 2 {
			if !items[i].hashable() {
				return m.fail("invalid dict key")
			}
		}
	}
	if len(o.v.items) == 0 {
		o.v.items = items
		return nil
	}
	o.v.items = append(o.v.items, items...)
	return nil
}
