package zodb

import (
	"math"
	"time"
)

// Time returns the time of a datetime or of Zope's DateTime, in UTC. A datetime without a zone is taken
// to be in UTC. Time reports false for any other value, and for a zone whose offset it cannot determine.
// It knows the zones of datetime, pytz and zoneinfo; named ones may need [time.LoadLocation].
func Time(v any) (time.Time, bool) {
	instance, _ := v.(*Instance)
	switch instance.Class() {
	case Class{"DateTime.DateTime", "DateTime"}:
		t, _, ok := instance.zopeTime()
		return t, ok
	case Class{"datetime", "datetime"}:
		return dateTime(instance.Args)
	}
	return time.Time{}, false
}

// zopeTime returns the time and the zone of a DateTime.
func (v *Instance) zopeTime() (t time.Time, zone any, ok bool) {
	if parts, _ := v.State.(Tuple); len(parts) == 3 {
		t, ok = sinceEpoch(parts[0])
		return t, parts[2], ok
	}
	if t, ok = sinceEpoch(v.Attr("_micros")); !ok { // before version 3, the state was a dict
		if seconds, isFloat := v.Attr("_t").(float64); isFloat {
			t, ok = sinceEpoch(seconds)
		}
	}
	return t, v.Attr("_tz"), ok
}

// sinceEpoch interprets an integer as microseconds, and a float as seconds.
func sinceEpoch(v any) (time.Time, bool) {
	micros, ok := v.(int64)
	if seconds, isFloat := v.(float64); isFloat && math.Abs(seconds) < 1e12 {
		micros, ok = int64(math.Round(seconds*1e6)), true
	}
	if !ok {
		return time.Time{}, false
	}
	return time.UnixMicro(micros).UTC(), true
}

// dateTime interprets the arguments of a datetime: its ten bytes, and optionally a zone.
func dateTime(args Tuple) (time.Time, bool) {
	const month, foldBit = 2, 0x80
	packed, _ := bytesOf(element(args, 0))
	fold := len(packed) > month && packed[month]&foldBit != 0
	if fold {
		packed = packed[:month] + string(rune(packed[month]&^foldBit)) + packed[month+1:]
	}
	clock, valid := unpackTime(packed)
	offset, known := utcOffset(element(args, 1), clock, fold)
	if !valid || !known {
		return time.Time{}, false
	}
	return clock.Add(-offset), true
}

// utcOffset returns the offset of a tzinfo when its clocks show clock.
func utcOffset(tzinfo any, clock time.Time, fold bool) (time.Duration, bool) {
	zone, _ := tzinfo.(*Instance)
	if zone == nil {
		return 0, tzinfo == nil
	}
	first := element(zone.Args, 0)
	switch zone.Class() {
	case Class{"pytz", "_UTC"}, Class{"dateutil.tz.tz", "tzutc"}, Class{"dateutil.tz", "tzutc"}:
		return 0, true
	case Class{"pytz", "FixedOffset"}:
		minutes, ok := first.(int64)
		return time.Duration(minutes) * time.Minute, ok
	case Class{"pytz", "_p"}:
		if seconds, ok := element(zone.Args, 1).(int64); ok {
			return time.Duration(seconds) * time.Second, true
		}
		return namedOffset(first, clock, fold)
	case Class{"datetime", "timezone"}:
		return duration(first)
	case Class{"dateutil.tz.tz", "tzoffset"}, Class{"dateutil.tz", "tzoffset"}:
		return duration(zone.Attr("_offset"))
	}
	if _, method := callOf(zone.Callable); element(method, 0) == (Class{"zoneinfo", "ZoneInfo"}) { // a call of getattr
		return namedOffset(first, clock, fold)
	}
	return 0, false
}

// namedOffset follows Python where a transition repeats or skips clock: fold selects the later offset.
func namedOffset(name any, clock time.Time, fold bool) (time.Duration, bool) {
	text, ok := textOf(name)
	location, err := time.LoadLocation(text)
	if !ok || err != nil {
		return 0, false
	}
	offsetAt := func(shift time.Duration) time.Duration {
		_, seconds := clock.Add(shift).In(location).Zone()
		return time.Duration(seconds) * time.Second
	}
	preferred, other := offsetAt(-24*time.Hour), offsetAt(24*time.Hour)
	if fold {
		preferred, other = other, preferred
	}
	if offsetAt(-preferred) != preferred && offsetAt(-other) == other {
		return other, true
	}
	return preferred, true
}

func duration(timedelta any) (d time.Duration, ok bool) {
	callable, args := callOf(timedelta)
	for i, unit := range []time.Duration{24 * time.Hour, time.Second, time.Microsecond} {
		n, ok := element(args, i).(int64)
		if !ok {
			return 0, false
		}
		d += time.Duration(n) * unit
	}
	return d, callable == Class{"datetime", "timedelta"}
}

// element returns element i of t, or nil if there is none.
func element(t Tuple, i int) any {
	if i < len(t) {
		return t[i]
	}
	return nil
}
