package zodb

import (
	"encoding/hex"
	"fmt"
	"math/big"
	"strconv"
	"unicode/utf8"
)

// maxJSON bounds the output, which repeats a shared value for each of its uses.
const maxJSON = 512 << 20

// MarshalJSON returns the JSON that [AppendJSON] describes.
func (o *Object) MarshalJSON() ([]byte, error) { return AppendJSON(nil, o) }

// AppendJSON appends an [*Object] or a decoded value to dst, as one line of JSON. It escapes control
// characters, including the bidirectional ones, so the result is safe to print. It returns dst and
// an error for any other Go type, or if the JSON exceeds 512 MiB or 10,000 levels.
//
// Values that JSON lacks have the markers of Python's zodb-json-codec:
//
//	object, instance    {"@cls": [module, name], "@s": state}
//	  with arguments    "@s": {"@args": tuple, "@state": state}
//	  with items        also "@appends": [item] or "@items": [[key, value]]
//	  without a state   {"@reduce": {"callable": class, "args": tuple}}, with "appends" or "items"
//	class               {"@cls": [module, name]}
//	reference           {"@ref": [oid, "module.name"]}
//	  weak or foreign   {"@ref": [kind, tuple]}, where kind is ZODB's "w", "m" or "n"
//	tuple, sets         {"@t": [item]}, {"@set": [item]}, {"@fset": [item]}
//	dict, other keys    {"@d": [[key, value]]}
//	bytes               {"@b": base64}
//	large integer       {"@bi": digits}
//	dates and times     "@dt", "@date" or "@time" in ISO 8601, with "@tz" for a zone of pytz
//	timedelta           {"@td": [days, seconds, microseconds]}
//	Decimal, UUID       {"@dec": text}, {"@uuid": text}
//	state of a bucket   {"@kv": [[key, value]]} or {"@ks": [key]}, with "@next"
//	state of a tree     that of its only bucket, or {"@children": [child, key, child], "@first": bucket}
//
// These forms differ from that package's:
//
//	Zope's DateTime     {"@dt": time in UTC, "@tz": {"name": zone}}, where "@tz" can have "naive": true
//	NaN, infinity       {"@float": "nan"}, "inf" or "-inf"
//	a cycle             {"@cycle": n}, for the nth enclosing list, dict or instance
//	string, Str         a string if it is UTF-8, and otherwise "@b"
//	a marker as a key   makes its dict use "@d"; other keys, such as "@type", do not
//	a bare reference    {"@ref": oid}, if it names no class
//	a zone of zoneinfo  makes its time use "@reduce"
//	an instance         lacks "newobj" and "@newobj", which name the opcode that creates it
func AppendJSON(dst []byte, v any) ([]byte, error) {
	return appendJSON(dst, v, maxJSON)
}

func appendJSON(dst []byte, v any, limit int) ([]byte, error) {
	e := encoder{out: dst, start: len(dst), limit: limit}
	if o, ok := v.(*Object); ok && o != nil {
		e.object(o)
	} else {
		e.value(v)
	}
	if !e.fits(0) {
		return dst, e.err
	}
	return e.out, nil
}

type encoder struct {
	out   []byte
	start int
	limit int // of the bytes after start
	depth int
	path  ancestors
	err   error
}

// tooLongError is the limit that the JSON has exceeded.
type tooLongError int

func (e tooLongError) Error() string { return fmt.Sprintf("the JSON has more than %d bytes", int(e)) }

// fits reports whether e may write n more bytes. Otherwise e has failed.
func (e *encoder) fits(n int) bool {
	if len(e.out)-e.start+n > e.limit {
		e.err = tooLongError(e.limit)
	}
	return e.err == nil
}

func (e *encoder) raw(s string) { e.out = append(e.out, s...) }

// comma precedes element i of an array or object.
func (e *encoder) comma(i int) {
	if i > 0 {
		e.raw(",")
	}
}

func (e *encoder) value(value any) {
	switch {
	case !e.fits(0):
		return
	case e.depth > maxDepth:
		e.err = fmt.Errorf("the value is nested more than %d deep", maxDepth)
		return
	}
	e.depth++
	switch v := value.(type) {
	case nil:
		e.raw("null")
	case bool:
		e.out = strconv.AppendBool(e.out, v)
	case int64:
		e.out = strconv.AppendInt(e.out, v, 10)
	case *big.Int:
		e.marked("@bi", v.String())
	case float64:
		e.float(v)
	case string:
		e.text(v)
	case Str:
		e.text(string(v))
	case Bytes:
		e.bytes(string(v))
	case Class:
		e.openClass(v)
		e.raw("}")
	case Ref:
		e.ref(v)
	case Tuple:
		e.markedArray("@t", v)
	case *List, *Dict, *Instance:
		e.mutable(v)
	default:
		e.err = fmt.Errorf("a %T is not a decoded value", v)
	}
	e.depth--
}

func (e *encoder) mutable(value any) {
	if value == (*List)(nil) || value == (*Dict)(nil) || value == (*Instance)(nil) {
		e.raw("null")
		return
	}
	if levels := e.path.enter(value); levels > 0 {
		e.raw(`{"@cycle":` + strconv.Itoa(levels) + "}")
		return
	}
	switch v := value.(type) {
	case *List:
		e.array(v.Items)
	case *Dict:
		e.dict(v.Pairs)
	case *Instance:
		if !e.known(v) {
			e.instance(v)
		}
	}
	e.path.leave()
}

// open begins a JSON object, up to the value of its first key.
func (e *encoder) open(marker string) {
	e.raw(`{"`)
	e.raw(marker)
	e.raw(`":`)
}

func (e *encoder) marked(marker, text string) {
	e.open(marker)
	e.text(text)
	e.raw("}")
}

func (e *encoder) markedArray(marker string, items []any) {
	e.open(marker)
	e.array(items)
	e.raw("}")
}

func (e *encoder) array(items []any) {
	e.raw("[")
	for i, item := range items {
		e.comma(i)
		e.value(item)
		if e.err != nil {
			return
		}
	}
	e.raw("]")
}

func (e *encoder) pairs(pairs []Pair) {
	e.raw("[")
	for i, p := range pairs {
		e.comma(i)
		e.array([]any{p.Key, p.Value})
		if e.err != nil {
			return
		}
	}
	e.raw("]")
}

// isMarker reports whether a reader could take key for a marker of this package or of zodb-json-codec.
func isMarker(key string) bool {
	if key == "" || key[0] != '@' {
		return false
	}
	switch key[1:] {
	case "appends", "args", "b", "bi", "children", "cls", "cycle", "d", "date", "dec", "dt", "first", "float", "fset", "inst",
		"items", "ks", "kv", "next", "ns", "pkl", "reduce", "ref", "s", "set", "state", "t", "td", "time", "tz", "uuid":
		return true
	}
	return false
}

func (e *encoder) dict(pairs []Pair) {
	for _, p := range pairs {
		if key, ok := textOf(p.Key); !ok || isMarker(key) || !utf8.ValidString(key) {
			e.open("@d")
			e.pairs(pairs)
			e.raw("}")
			return
		}
	}
	e.raw("{")
	for i, p := range pairs {
		e.comma(i)
		key, _ := textOf(p.Key)
		e.text(key)
		e.raw(":")
		e.value(p.Value)
		if e.err != nil {
			return
		}
	}
	e.raw("}")
}

func (e *encoder) openClass(c Class) {
	e.raw(`{"@cls":[`)
	e.text(c.Module)
	e.raw(",")
	e.text(c.Name)
	e.raw("]")
}

func (e *encoder) ref(r Ref) {
	e.open("@ref")
	oid := r.OID.Bytes()
	hasClass := r.Class != Class{}
	switch {
	case r.Weak && r.Database == "":
		e.array([]any{"w", Tuple{Bytes(oid[:])}})
	case r.Weak:
		e.array([]any{"w", Tuple{Bytes(oid[:]), r.Database}})
	case r.Database != "" && hasClass:
		e.array([]any{"m", Tuple{r.Database, Bytes(oid[:]), r.Class}})
	case r.Database != "":
		e.array([]any{"n", Tuple{r.Database, Bytes(oid[:])}})
	case hasClass:
		e.raw(`["`)
		e.out = hex.AppendEncode(e.out, oid[:])
		e.raw(`",`)
		e.dotted(r.Class)
		e.raw("]")
	default:
		e.text(hex.EncodeToString(oid[:]))
	}
	e.raw("}")
}

func (e *encoder) object(o *Object) {
	e.openClass(o.Class)
	e.raw(`,"@s":`)
	if n, ok := o.node(); ok && o.State != nil && len(o.Args) == 0 {
		e.node(n)
	} else {
		e.state(o.Args, o.State)
	}
	e.raw("}")
}

func (e *encoder) state(args Tuple, state any) {
	if len(args) == 0 {
		e.value(state)
		return
	}
	e.open("@args")
	e.markedArray("@t", args)
	e.raw(`,"@state":`)
	e.value(state)
	e.raw("}")
}

func (e *encoder) node(n node) {
	link := `,"@next":`
	switch {
	case n.inner:
		link = `,"@first":`
		e.open("@children")
		e.array(n.items)
	case n.set:
		e.open("@ks")
		e.array(n.items)
	default:
		e.raw(`{"@kv":[`)
		for i := 0; i < len(n.items); i += 2 {
			e.comma(i)
			e.array(n.items[i : i+2])
		}
		e.raw("]")
	}
	if n.link != nil {
		e.raw(link)
		e.value(n.link)
	}
	e.raw("}")
}

func (e *encoder) instance(v *Instance) {
	if class, ok := v.Callable.(Class); ok && v.State != nil {
		e.openClass(class)
		e.raw(`,"@s":`)
		e.state(v.Args, v.State)
		e.contents(v, `,"@appends":`, `,"@items":`)
		e.raw("}")
		return
	}
	e.raw(`{"@reduce":{"callable":`)
	e.value(v.Callable)
	e.raw(`,"args":`)
	e.markedArray("@t", v.Args)
	if v.State != nil {
		e.raw(`,"state":`)
		e.value(v.State)
	}
	e.contents(v, `,"appends":`, `,"items":`)
	e.raw("}}")
}

func (e *encoder) contents(v *Instance, beforeItems, beforePairs string) {
	if len(v.Items) > 0 {
		e.raw(beforeItems)
		e.array(v.Items)
	}
	if len(v.Pairs) > 0 {
		e.raw(beforePairs)
		e.pairs(v.Pairs)
	}
}
