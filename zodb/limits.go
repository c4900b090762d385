package zodb

import (
	"cmp"
	"fmt"
	"math"
	"math/big"
	"reflect"
	"slices"
)

// Limits bounds the work for one record. A zero field selects the default. A value that the record
// uses several times counts each time, so the limits also bound a walk that stops at cycles.
// An integer can have at most 1 KiB.
//
// If all fields are zero, a value that contains itself counts only once, because a few objects that
// refer to each other have millions of paths. A walk must then visit such a value only once.
type Limits struct {
	Bytes  int // the size of the decompressed record, and of all its strings; 64 MiB by default
	Values int // the number of values; 4 million by default
	Depth  int // the depth of nesting; 200 by default, and at most 10,000
}

const (
	maxDepth  = 10_000 // far below what overflows a goroutine's stack
	maxRecord = 128 << 20
	maxBuilt  = 256 << 20
)

// bounds is what the machine enforces while it builds values.
type bounds struct {
	Limits
	built   int64 // see machine.built
	integer int   // in bytes; conversion to decimal takes more than linear time
	walk    bool  // the finished values must also fit a budget
}

func (l Limits) bounds() bounds { return bounds{l.withDefaults(), math.MaxInt64, 1 << 10, true} }

// memoryBounds returns the bounds that [Load] describes.
func memoryBounds() bounds {
	return bounds{Limits{Bytes: maxRecord, Values: maxBuilt / slotBytes}, maxBuilt, 64 << 10, false}
}

const slotBytes = 16 // of an interface

// built estimates the bytes that the values of the record occupy so far.
func (m *machine) built() int64 {
	const slotsOfValue, slotsOfInstance = 2, 7 // a value has a place in its container, and a header
	slots := slotsOfValue*(m.limits.Values-m.left.Values) + slotsOfInstance*m.instances + len(m.stack) + len(m.memo)
	return slotBytes*int64(slots) + int64(len(m.record)+m.limits.Bytes-m.left.Bytes)
}

func (l Limits) withDefaults() Limits {
	return Limits{
		Bytes:  cmp.Or(l.Bytes, 64<<20),
		Values: cmp.Or(l.Values, 4_000_000),
		Depth:  min(cmp.Or(l.Depth, 200), maxDepth),
	}
}

// exceeded returns an error for the field of l that is overdrawn in left, if any.
func (l Limits) exceeded(left Limits) error {
	switch {
	case left.Bytes < 0:
		return fmt.Errorf("the record expands to more than %d bytes", l.Bytes)
	case left.Values < 0:
		return fmt.Errorf("the record has more than %d values", l.Values)
	case left.Depth < 0:
		return fmt.Errorf("the record is nested more than %d deep", l.Depth)
	}
	return nil
}

// ancestors holds the addresses of the lists, dicts and instances around the current value of a
// walk. Addresses are several times faster to search than interfaces.
type ancestors []uintptr

// enter adds pointer and returns 0. If it is already an ancestor, enter returns how many levels up.
func (a *ancestors) enter(pointer any) int {
	address := reflect.ValueOf(pointer).Pointer()
	if i := slices.Index(*a, address); i >= 0 {
		return len(*a) - i
	}
	*a = append(*a, address)
	return 0
}

func (a *ancestors) leave() { *a = (*a)[:len(*a)-1] }

// budget measures finished values. Their size is not known earlier, because a pickle can add to a
// container after it has shared it. The methods report whether the budget was sufficient.
type budget struct {
	left Limits
	path ancestors

	cyclesOnce bool
	cyclic     map[any]bool // with cyclesOnce, the values that are known to contain themselves
}

func (b *budget) spend(values ...any) bool {
	b.left.Values -= len(values)
	for _, value := range values {
		switch v := value.(type) {
		case string:
			b.left.Bytes -= len(v)
		case Bytes:
			b.left.Bytes -= len(v)
		case Str:
			b.left.Bytes -= len(v)
		case *big.Int:
			b.left.Bytes -= v.BitLen() / 8
		case Class:
			b.left.Bytes -= len(v.Module) + len(v.Name)
		case Ref:
			b.left.Bytes -= len(v.Class.Module) + len(v.Class.Name) + len(v.Database)
		case Tuple:
			if !b.spendNested(v, nil) {
				return false
			}
		case *List, *Dict, *Instance:
			if !b.spendMutable(v) {
				return false
			}
		}
		if b.left.Bytes < 0 {
			return false
		}
	}
	return b.left.Values >= 0
}

func (b *budget) spendMutable(value any) (ok bool) {
	if b.cyclic != nil && b.cyclic[value] {
		return true
	}
	if b.path.enter(value) > 0 {
		if b.cyclesOnce {
			if b.cyclic == nil {
				b.cyclic = make(map[any]bool)
			}
			b.cyclic[value] = true
		}
		return true
	}
	switch v := value.(type) {
	case *List:
		ok = b.spendNested(v.Items, nil)
	case *Dict:
		ok = b.spendNested(nil, v.Pairs)
	case *Instance:
		ok = b.spendNested([]any{v.Callable, v.State}, nil) && b.spendNested(v.Args, nil) && b.spendNested(v.Items, v.Pairs)
	}
	b.path.leave()
	return ok
}

func (b *budget) spendNested(items []any, pairs []Pair) bool {
	b.left.Depth--
	if b.left.Depth < 0 || !b.spend(items...) {
		return false
	}
	for _, p := range pairs {
		if !b.spend(p.Key, p.Value) {
			return false
		}
	}
	b.left.Depth++
	return true
}
