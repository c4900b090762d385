package zodb

import (
	"fmt"
	"math/big"
	"slices"
	"time"
)

// known writes an instance of a class that has its own marker. Like the methods that it calls, it
// writes nothing and reports false if the instance has an unusual form.
func (e *encoder) known(v *Instance) bool {
	if len(v.Items) > 0 || len(v.Pairs) > 0 {
		return false
	}
	if v.State != nil {
		switch v.blankClass() {
		case Class{"DateTime.DateTime", "DateTime"}:
			return e.zopeTime(v.State)
		case Class{"uuid", "UUID"}:
			return e.uuid(v.Attr("int"))
		}
		return false
	}
	if len(v.Args) == 0 {
		return false
	}
	packed, _ := bytesOf(v.Args[0])
	switch class, _ := v.Callable.(Class); class {
	case Class{"datetime", "datetime"}:
		return e.packedTime("@dt", isoDateTime, packed, v.Args[1:])
	case Class{"datetime", "date"}:
		const midnight = "\x00\x00\x00\x00\x00\x00"
		return len(v.Args) == 1 && e.packedTime("@date", time.DateOnly, packed+midnight, nil)
	case Class{"datetime", "time"}:
		const firstDay = "\x00\x01\x01\x01"
		return e.packedTime("@time", time.TimeOnly, firstDay+packed, v.Args[1:])
	case Class{"datetime", "timedelta"}:
		if len(v.Args) == 3 {
			e.markedArray("@td", v.Args)
			return true
		}
	case Class{"decimal", "Decimal"}:
		if digits, ok := textOf(v.Args[0]); ok && len(v.Args) == 1 {
			e.marked("@dec", digits)
			return true
		}
	}
	return e.set("@set", v.members("set")) || e.set("@fset", v.members("frozenset"))
}

// blankClass returns the class of an instance that is created without arguments, or zero.
func (v *Instance) blankClass() Class {
	if _, contents, ok := v.reconstructed(); len(v.Args) == 0 || ok && contents == nil {
		return v.Class()
	}
	return Class{}
}

func (e *encoder) set(marker string, members *List) bool {
	if members == nil {
		return false
	}
	e.open(marker)
	e.value(members)
	e.raw("}")
	return true
}

func (e *encoder) uuid(value any) bool {
	n, ok := value.(*big.Int)
	if small, isSmall := value.(int64); isSmall {
		n, ok = big.NewInt(small), true
	}
	if !ok || n.Sign() < 0 || n.BitLen() > 128 {
		return false
	}
	b := n.FillBytes(make([]byte, 16))
	e.marked("@uuid", fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:]))
	return true
}

const isoDateTime = "2006-01-02T15:04:05"

// openTime begins a JSON object with t, formatted like Python's isoformat.
func (e *encoder) openTime(marker, layout string, t time.Time, offset string) {
	e.open(marker)
	e.raw(`"`)
	e.out = t.AppendFormat(e.out, layout)
	if t.Nanosecond() != 0 {
		e.out = t.AppendFormat(e.out, ".000000")
	}
	e.raw(offset)
	e.raw(`"`)
}

// zopeTime writes the state (time since 1970, naive, zone).
func (e *encoder) zopeTime(state any) bool {
	parts, _ := state.(Tuple)
	if len(parts) != 3 {
		return false
	}
	t, hasTime := sinceEpoch(parts[0])
	zone, hasZone := textOf(parts[2])
	if !hasTime || !hasZone || t.Year() < 1 || t.Year() > 9999 {
		return false
	}
	e.openTime("@dt", isoDateTime, t, "+00:00")
	e.raw(`,"@tz":{"name":`)
	e.text(zone)
	if parts[1] == true {
		e.raw(`,"naive":true`)
	}
	e.raw("}}")
	return true
}

// packedTime writes the bytes of a datetime. tzinfo holds the arguments that follow them.
func (e *encoder) packedTime(marker, layout, packed string, tzinfo Tuple) bool {
	t, ok := unpackTime(packed)
	if !ok || len(tzinfo) > 1 {
		return false
	}
	var offset string
	var named []Pair
	if len(tzinfo) == 1 {
		if offset, named = zoneOf(tzinfo[0]); offset == "" && named == nil {
			return false
		}
	}
	e.openTime(marker, layout, t, offset)
	if named != nil {
		e.raw(`,"@tz":`)
		e.dict(named)
	}
	e.raw("}")
	return true
}

// unpackTime decodes the ten bytes of a datetime, and reports whether all fields are in range.
func unpackTime(b string) (time.Time, bool) {
	if len(b) != 10 {
		return time.Time{}, false
	}
	year, month, day := int(b[0])<<8|int(b[1]), time.Month(b[2]), int(b[3])
	hour, minute, second := int(b[4]), int(b[5]), int(b[6])
	micros := int(b[7])<<16 | int(b[8])<<8 | int(b[9])
	t := time.Date(year, month, day, hour, minute, second, micros*1000, time.UTC)
	validDate := year <= 9999 && t.Month() == month && t.Day() == day
	validClock := hour < 24 && minute < 60 && second < 60 && micros < 1e6
	return t, validDate && validClock
}

// zoneOf returns the offset of a fixed zone, or the contents of "@tz" for a named one, or neither.
func zoneOf(tzinfo any) (offset string, named []Pair) {
	callable, args := callOf(tzinfo)
	switch {
	case callable == Class{"pytz", "_UTC"} && len(args) == 0:
		return "+00:00", nil
	case callable == Class{"pytz", "_p"} && len(args) > 0 && !slices.ContainsFunc(args, mayNest):
		return "", []Pair{{"name", args[0]}, {"pytz", &List{args}}}
	case callable == Class{"datetime", "timezone"} && len(args) == 1:
		return offsetOf(args[0]), nil
	}
	return "", nil
}

// offsetOf formats a timedelta of whole minutes within a day. It returns "" for any other value.
func offsetOf(delta any) string {
	const day = 24 * 60 * 60
	callable, args := callOf(delta)
	if callable != (Class{"datetime", "timedelta"}) || len(args) != 3 || args[2] != int64(0) {
		return ""
	}
	seconds, ok := args[1].(int64)
	if !ok || seconds < 0 || seconds >= day || seconds%60 != 0 {
		return ""
	}
	sign := '+'
	if args[0] == int64(-1) {
		sign, seconds = '-', day-seconds
	} else if args[0] != int64(0) {
		return ""
	}
	return fmt.Sprintf("%c%02d:%02d", sign, seconds/3600, seconds/60%60)
}

// callOf returns the parts of an instance that has no state.
func callOf(value any) (callable any, args Tuple) {
	if v, _ := value.(*Instance); v != nil && v.State == nil {
		return v.Callable, v.Args
	}
	return nil, nil
}
