package zodb

import (
	"cmp"
	"errors"
	"hash/maphash"
	"math/big"
	"slices"
)

const (
	maxCompareSteps = 100_000_000
	maxCompareDepth = 5 * maxDepth
	// cheapSteps is the cost up to which repeating a comparison is better than remembering its result.
	cheapSteps   = 32
	bytesPerStep = 256
)

var errTooComplex = errors.New("the values are too deeply nested or too intricate to compare")

// comparer compares values, and ignores how they were pickled: the order of sets and dicts, sharing, the
// protocol, the version of Python, and the class that a reference names. Unlike in Python, 1, 1.0 and
// True differ, NaN equals itself, and instances are compared by their contents.
//
// It remembers its results, so the work depends on the number of values, not on the paths through them.
type comparer struct {
	seed         maphash.Seed
	results      map[[2]any]verdict // by the addresses of two containers
	equals       [][2]any           // the keys of the results that are same, oldest first
	steps, depth int
	err          error
}

type verdict uint8

const (
	comparing verdict = iota + 1
	assumed           // a cycle has led back to a pair that is being compared, and has taken it to be the same
	same
	different
)

func newComparer() *comparer {
	return &comparer{seed: maphash.MakeSeed(), results: make(map[[2]any]verdict)}
}

// Err returns an error if a limit was reached, which invalidates the results.
func (c *comparer) Err() error { return c.err }

func (c *comparer) spend(steps int) bool {
	if c.steps += steps; c.steps > maxCompareSteps || c.depth > maxCompareDepth {
		c.err = errTooComplex
	}
	return c.err == nil
}

// Equal reports whether a and b are the same value.
func (c *comparer) Equal(a, b any) bool {
	if !c.spend(1) {
		return false
	}
	switch x := a.(type) {
	case string, Str, Bytes, Ref:
		text, _ := Text(a)
		n, certain := order(a, b)
		return c.spend(len(text)/bytesPerStep) && certain && n == 0
	case float64:
		y, ok := b.(float64)
		return ok && cmp.Compare(x, y) == 0
	case *big.Int:
		y, ok := b.(*big.Int)
		return ok && x.Cmp(y) == 0
	case Class:
		y, ok := b.(Class)
		return ok && x.inPython3() == y.inPython3()
	case Tuple:
		y, ok := b.(Tuple)
		return ok && len(x) == len(y) && (len(x) == 0 || c.once(&x[0], &y[0], func() bool { return c.sequences(x, y) }))
	case *List:
		y, ok := b.(*List)
		return ok && c.once(x, y, func() bool { return c.sequences(x.Items, y.Items) })
	case *Dict:
		y, ok := b.(*Dict)
		return ok && c.once(x, y, func() bool { return c.mappings(x.Pairs, y.Pairs) })
	case *Instance:
		y, ok := b.(*Instance)
		return ok && c.once(x, y, func() bool { return c.instances(x.canonical(), y.canonical()) })
	}
	return a == b
}

// once returns the result of compare for two containers, unless it is known already.
func (c *comparer) once(a, b any, compare func() bool) bool {
	pair := [2]any{a, b}
	if known := c.results[pair]; known != 0 {
		if known == comparing {
			c.results[pair] = assumed
		}
		return known != different
	}
	c.results[pair] = comparing
	steps, earlier := c.steps, len(c.equals)
	c.depth++
	equal := compare()
	c.depth--
	if !equal && c.results[pair] == assumed { // the results since then may rest on that assumption
		for _, doubtful := range c.equals[earlier:] {
			delete(c.results, doubtful)
		}
		c.equals = c.equals[:earlier]
	}
	switch {
	case c.steps-steps <= cheapSteps:
		delete(c.results, pair)
	case equal:
		c.results[pair], c.equals = same, append(c.equals, pair)
	default:
		c.results[pair] = different
	}
	return equal
}

func (c *comparer) sequences(a, b []any) bool { return slices.EqualFunc(a, b, c.Equal) }

func (c *comparer) mappings(a, b []Pair) bool {
	if len(a) != len(b) {
		return false
	}
	for i, j := range c.Match(a, b) {
		if j < 0 || !c.Equal(a[i].Value, b[j].Value) {
			return false
		}
	}
	return true
}

func (c *comparer) instances(a, b Instance) bool {
	if !c.Equal(a.Callable, b.Callable) {
		return false
	}
	switch a.Class() {
	case Class{"DateTime.DateTime", "DateTime"}:
		t, zone, ok := a.zopeTime()
		if u, other, valid := b.zopeTime(); ok && valid {
			return t.Equal(u) && c.Equal(zone, other)
		}
	case Class{"collections", "OrderedDict"}:
		if !slices.EqualFunc(a.Pairs, b.Pairs, func(p, q Pair) bool { return c.Equal(p.Key, q.Key) }) {
			return false
		}
	}
	if x, y := a.likelyMembers(), b.likelyMembers(); x != nil && y != nil {
		if len(x.Items) != len(y.Items) {
			return false
		}
		matches := c.match(len(x.Items), len(y.Items), func(i int) any { return x.Items[i] }, func(j int) any { return y.Items[j] })
		if slices.Contains(matches, -1) {
			return false
		}
	} else if !c.sequences(a.Args, b.Args) {
		return false
	}
	return c.Equal(nilIfEmpty(a.State), nilIfEmpty(b.State)) && c.sequences(a.Items, b.Items) && c.mappings(a.Pairs, b.Pairs)
}

func nilIfEmpty(state any) any {
	if attributes, ok := state.(*Dict); ok && len(attributes.Pairs) == 0 {
		return nil
	}
	return state
}

// Match returns for each pair of a the index of the pair of b with the same key, or -1.
func (c *comparer) Match(a, b []Pair) []int {
	return c.match(len(a), len(b), func(i int) any { return a[i].Key }, func(j int) any { return b[j].Key })
}

// match is like Match for n and m keys, which a and b return. It uses each key of b at most once.
func (c *comparer) match(n, m int, a, b func(int) any) []int {
	const hashDepth = 4
	matches, start := make([]int, n), 0
	for ; start < min(n, m) && c.Equal(a(start), b(start)); start++ { // the order rarely changes
		matches[start] = start
	}
	if start == n {
		return matches
	}
	type candidate struct {
		hash  uint64
		index int // -1 once it is used
	}
	candidates := make([]candidate, 0, m-start)
	for j := start; j < m; j++ {
		candidates = append(candidates, candidate{c.hash(b(j), hashDepth), j})
	}
	slices.SortFunc(candidates, func(p, q candidate) int { return cmp.Or(cmp.Compare(p.hash, q.hash), p.index-q.index) })
	for i := start; i < n; i++ {
		matches[i] = -1
		hash := c.hash(a(i), hashDepth)
		k, _ := slices.BinarySearchFunc(candidates, hash, func(p candidate, hash uint64) int { return cmp.Compare(p.hash, hash) })
		for ; k < len(candidates) && candidates[k].hash == hash && c.spend(1); k++ {
			if j := candidates[k].index; j >= 0 && c.Equal(a(i), b(j)) {
				matches[i], candidates[k].index = j, -1
				break
			}
		}
	}
	return matches
}

// hash returns the same number for equal values. It ignores order, and whatever is deep or in a large container.
func (c *comparer) hash(value any, depth int) (sum uint64) {
	const large = 64
	if depth == 0 || !c.spend(1) {
		return 0
	}
	switch v := value.(type) {
	case string, Str, Bytes:
		text, _ := Text(v)
		c.spend(len(text) / bytesPerStep)
		return maphash.String(c.seed, text)
	case *big.Int:
		return maphash.Bytes(c.seed, v.Bytes())
	case int64:
		sum = uint64(v)
	case float64:
		if v < 0 || v > 0 { // zero and NaN have several forms
			return maphash.Comparable(c.seed, v)
		}
	case Ref:
		sum = uint64(v.OID)
	case Class:
		return maphash.String(c.seed, v.inPython3().Name)
	case Tuple, *List:
		if items := elements(v); len(items) <= large {
			for _, item := range items {
				sum += c.hash(item, depth-1)
			}
		}
	case *Dict:
		if len(v.Pairs) <= large {
			for _, p := range v.Pairs {
				sum += c.hash(p.Value, depth-1)
			}
		}
	case *Instance:
		if t, _, ok := v.zopeTime(); ok && v.Class().Name == "DateTime" {
			sum = uint64(t.UnixMicro())
		} else {
			sum = c.hash(v.canonical().Args, depth-1) + c.hash(nilIfEmpty(v.State), depth-1)
		}
	}
	return maphash.Comparable(c.seed, sum)
}

// inPython3 returns the name that a class of Python 2 has in Python 3.
func (c Class) inPython3() Class {
	switch {
	case c.isBuiltin("unicode"):
		return Class{"builtins", "str"}
	case c.isBuiltin("long"):
		return Class{"builtins", "int"}
	case c.Module == "__builtin__":
		c.Module = "builtins"
	case c.Module == "copy_reg":
		c.Module = "copyreg"
	}
	return c
}
