package zeowire

import (
	"bytes"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

// This file implements the opcodes that involve classes. No class is looked up and nothing is
// called. Exceptions, sets and dates become data, a ZopeUndo Prefix becomes its path, and
// dict(pairs), which occurs in transaction metadata, becomes a dict.

const (
	posModule    = "ZODB.POSException"
	prefixModule = "ZopeUndo.Prefix"
	prefixName   = "Prefix"
	// maxClass limits the length of a class name.
	maxClass = 200
)

// The roles of a class in a pickle, stored in Value.num.
const (
	globalException     = iota
	globalRecon         // ZODB.POSException._recon(class, state)
	globalPrefix        // ZopeUndo.Prefix.Prefix
	globalReconstructor // copyreg._reconstructor(class, object, None)
	globalObject        // object, as an argument of _reconstructor
	globalDict          // dict
	globalData          // a class of plain data; see object.go
)

// classOp executes an opcode that names, calls or initializes a class.
func (m *pickleMachine) classOp(op byte, arg []byte) error {
	switch op {
	case pickle.Global:
		module, name, _ := bytes.Cut(arg, []byte("\n"))
		return m.global(module, name)
	case pickle.StackGlobal:
		name, err := m.pop()
		if err != nil {
			return err
		}
		module, err := m.pop()
		if err != nil {
			return err
		}
		if name.v.kind != KindText || module.v.kind != KindText {
			return m.fail("class name is not a string")
		}
		return m.global(module.v.data, name.v.data)
	case pickle.Build:
		return m.setState()
	}
	args, err := m.pop()
	if err != nil {
		return err
	}
	class, err := m.pop()
	if err != nil {
		return err
	}
	if class.v.kind != kindGlobal || args.v.kind != KindTuple || args.object != 0 {
		return m.fail("called value is not a class")
	}
	return m.construct(class.v, args, op == pickle.NewObj)
}

// global pushes a class if messages may name it.
func (m *pickleMachine) global(module, name []byte) error {
	if len(module)+len(name) > maxClass || !isPath(module) || !isPath(name) {
		return m.fail("invalid class name")
	}
	path := string(module) + "." + string(name)
	if data, ok := dataClass(path); ok {
		return m.push(Value{kind: kindGlobal, num: globalData, data: []byte(data)})
	}
	what, ok := globalOf(path)
	if !ok {
		return m.fail("the class " + path + " is not allowed")
	}
	return m.push(Value{kind: kindGlobal, num: uint64(what), data: []byte(path)})
}

func globalOf(path string) (what int, ok bool) {
	switch path {
	case posModule + "._recon":
		return globalRecon, true
	case prefixModule + "." + prefixName:
		return globalPrefix, true
	case "copy_reg._reconstructor", "copyreg._reconstructor":
		return globalReconstructor, true
	case "builtins.object", "__builtin__.object":
		return globalObject, true
	case "builtins.dict", "__builtin__.dict":
		return globalDict, true
	case "builtins.StopIteration", "builtins.KeyboardInterrupt", "builtins.SystemExit", "builtins.GeneratorExit",
		posModule + ".Unsupported":
		return globalException, true
	}
	// Only Python knows which classes are exceptions, so go by the name.
	for _, suffix := range []string{"Error", "Errors", "Exception", "Warning", "Conflict", "Disconnected"} {
		if strings.HasSuffix(path, suffix) {
			return globalException, true
		}
	}
	return 0, false
}

// isPath reports whether b consists of the characters of a dotted name.
func isPath(b []byte) bool {
	return len(b) > 0 && !slices.ContainsFunc(b, func(c byte) bool {
		isLetter := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		isDigit := c >= '0' && c <= '9'
		return !(isLetter || isDigit || c == '.' || c == '_')
	})
}

// construct emulates a call of class.
func (m *pickleMachine) construct(class Value, args entry, newObj bool) error {
	items := args.v.items
	switch what := class.num; {
	case what == globalException:
		if args.v.hasGlobal() {
			return m.fail("expected a value, found a class")
		}
		return m.pushException(class.data, args, entry{v: Dict(), cost: cost{depth: 1, items: 1}})
	case what == globalRecon && !newObj && len(items) == 2 && isGlobal(items[0], globalException) &&
		items[1].kind == KindDict:
		state, c := items[1], args.cost
		exceptionArgs, attrs := splitArgs(state)
		return m.pushException(items[0].data, entry{v: exceptionArgs, cost: c}, entry{v: attrs})
	case what == globalPrefix && newObj && len(items) == 0:
		return m.build(Value{kind: KindPrefix})
	case what == globalReconstructor && !newObj && len(items) == 3 && isGlobal(items[0], globalPrefix) &&
		isGlobal(items[1], globalObject) && items[2].kind == KindNone:
		return m.build(Value{kind: KindPrefix})
	case what == globalPrefix && !newObj && len(items) == 1 && items[0].kind == KindText:
		return m.push(Value{kind: KindPrefix, data: items[0].data})
	case what == globalDict && !newObj:
		return m.callDict(args)
	case what == globalData:
		return m.pushData(class.data, args, newObj)
	}
	return m.fail("class may not be called")
}

// callDict emulates dict() and dict(pairs). It copies the pairs, so a pickle could waste time by
// passing the same ones repeatedly. All calls together may therefore have no more pairs than the
// pickle has bytes.
func (m *pickleMachine) callDict(args entry) error {
	if len(args.v.items) == 0 {
		return m.build(Value{kind: KindDict})
	}
	pairs := args.v.items[0]
	if len(args.v.items) > 1 || pairs.kind != KindList && pairs.kind != KindTuple {
		return m.fail("dict argument is not a sequence of pairs")
	}
	if m.dictPairs += len(pairs.items); m.dictPairs > len(m.body) {
		return m.fail("decoding work limit exceeded")
	}
	// The dict has two levels fewer than the argument tuple, the list and its pairs.
	inside := args.cost
	inside.depth = max(inside.depth-3, 0)
	o := object{v: Value{kind: KindDict}, cost: cost{depth: 1, items: 1}}
	if err := m.add(&o.cost, inside); err != nil {
		return err
	}
	items := make([]Value, 0, 2*len(pairs.items))
	for _, pair := range pairs.items {
		if pair.kind != KindTuple && pair.kind != KindList || len(pair.items) != 2 {
			return m.fail("dict argument is not a sequence of pairs")
		}
		if !pair.items[0].hashable() {
			return m.fail("invalid dict key")
		}
		items = append(items, pair.items...)
	}
	o.v.items = items
	return m.pushObject(o)
}

func isGlobal(v Value, what uint64) bool { return v.kind == kindGlobal && v.num == what }

// pushException pushes an exception that may still receive attributes.
func (m *pickleMachine) pushException(class []byte, args, attrs entry) error {
	c := cost{depth: 1, items: 1, bytes: int64(len(class))}
	if err := m.add(&c, args.cost); err != nil {
		return err
	}
	if err := m.add(&c, attrs.cost); err != nil {
		return err
	}
	v := Value{kind: KindException, data: class, items: []Value{args.v, attrs.v}}
	return m.pushObject(object{v: v, cost: c})
}

// splitArgs separates the "args" entry from the state of a ZODB exception.
func splitArgs(state Value) (args, attrs Value) {
	args, attrs = Tuple(), Value{kind: KindDict}
	for i := 0; i < len(state.items); i += 2 {
		key, v := state.items[i], state.items[i+1]
		if key.kind == KindText && string(key.data) == "args" && v.kind == KindTuple {
			args = v
			continue
		}
		attrs.items = append(attrs.items, key, v)
	}
	return args, attrs
}

// setState adds attributes to an exception, or sets the path of a prefix.
func (m *pickleMachine) setState() error {
	state, err := m.pop()
	if err != nil {
		return err
	}
	if state, err = m.use(state); err != nil {
		return err
	}
	if state.v.kind != KindDict {
		return m.fail("state is not a dict")
	}
	e, err := m.top()
	if err != nil {
		return err
	}
	if e.object == 0 {
		return m.fail("value does not accept a state")
	}
	o := &m.objects[e.object-1]
	if o.closed {
		return m.fail("value is modified after use")
	}
	switch o.v.kind {
	case KindPrefix:
		var c cost
		if err := m.add(&c, state.cost); err != nil {
			return err
		}
		path, ok := prefixState(state.v)
		if !ok {
			return m.fail("invalid Prefix state")
		}
		o.v.data = path
		o.cost.bytes = int64(len(path))
		return nil
	case KindObject:
		if len(o.v.items) > 1 {
			return m.fail("state is set twice")
		}
		o.v.items = append(o.v.items[:1:1], state.v)
		return m.add(&o.cost, state.cost)
	case KindException:
		if err := m.add(&o.cost, state.cost); err != nil {
			return err
		}
		// The slice is not shared yet; see splitArgs and construct.
		o.v.items[1].items = append(o.v.items[1].items, state.v.items...)
		return nil
	}
	return m.fail("value does not accept a state")
}

// prefixState joins the path segments in the state of a Prefix.
func prefixState(state Value) ([]byte, bool) {
	path, _ := state.Get("path")
	length, _ := state.Get("length")
	n, ok := length.Int()
	if !ok || path.kind != KindList || n != int64(len(path.items)) || n == 0 {
		return nil, false
	}
	var joined []byte
	for i, part := range path.items {
		if part.kind != KindText || strings.Contains(string(part.data), "/") {
			return nil, false
		}
		if i > 0 {
			joined = append(joined, '/')
		}
		joined = append(joined, part.data...)
	}
	return joined, true
}
