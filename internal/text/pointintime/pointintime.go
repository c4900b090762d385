// Package pointintime parses the ways in which an operator names a moment in a database's history.
//
// A moment is represented as a tid, which need not be that of a transaction. The state at that
// moment consists of the transactions whose tids are not later.
package pointintime

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/units"
	"github.com/zeoraid/raidstorage/storage"
)

// Syntax summarizes the accepted forms, for help texts and errors.
const Syntax = `10:42, "2026-03-31 10:42", 2026-03-31T10:42:00Z, "15m ago" or a transaction id`

var errSyntax = errors.New("expected a time such as " + Syntax)

// maxSkew is how far the caller's clock may lag behind the clock that a time was read from.
const maxSkew = time.Minute

// Parse returns the nonzero tid that text denotes. The location of now is the local time zone. The
// forms are:
//
//	040c5ea0b1d2e3f4, 0x40c5ea0b1d2e3f4    a tid
//	2026-03-31T10:42:00Z                   RFC 3339; seconds and their fraction are optional
//	2026-03-31 10:42, 2026-03-31           local time, unless an offset or "UTC" follows
//	10:42, 10:42:07, yesterday 10:42       likewise, on the current or the previous day
//	2026-03-31-10, 2026-03-31-10-42-07     UTC, as in repozo
//	15m ago, 2 days ago, -1h30m, 15m, now  relative to now
//	TID (TIME), TIME (TID), TIME (tid TID) the tid, as messages print it; also TID TIME
//
// Parse rejects an ambiguous unit, a local time that a change of the zone's offset repeats or skips,
// and any local time if [Local] fails.
func Parse(text string, now time.Time) (storage.TID, error) {
	tid, _, err := parse(text, now)
	return tid, err
}

// parse implements [Parse]. exact reports that text is a tid, or the time of one to the nanosecond.
func parse(text string, now time.Time) (tid storage.TID, exact bool, err error) {
	text = strings.Join(strings.Fields(text), " ")
	if m := regexp.MustCompile(`^([^()]*?) ?\( ?([^()]+?) ?\)$`).FindStringSubmatch(text); m != nil {
		if m[1] == "" {
			return parse(m[2], now)
		}
		tid, err = parsePair(m[1], m[2], now)
		return tid, true, err
	}
	if tid, ok := parseTID(text); ok {
		return tid, true, nil
	}
	if id, when, _ := strings.Cut(text, " "); len(id) == 16 { // two columns of "zeoraid log"
		if _, ok := parseTID(id); ok {
			tid, err = parsePair(id, when, now)
			return tid, true, err
		}
	}
	t, err := parseRelative(text, now)
	if errors.Is(err, errSyntax) {
		t, err = parseAbsolute(text, now)
	}
	if err != nil {
		return 0, false, err
	}
	tid = storage.TIDFromTime(t)
	if tid == 0 || tid >= storage.MaxGivenTID {
		return 0, false, fmt.Errorf("the year %d is outside the range of transaction ids", t.Year())
	}
	return tid, t.Nanosecond() != 0 && t.Equal(tid.Time()), nil
}

// ParsePast is like [Parse], but also rejects a time in the future, such as 23:50 typed after
// midnight, which would silently select the current state. It accepts any tid and its printed time,
// because transactions are dated in the future after a clock was ahead.
func ParsePast(text string, now time.Time) (storage.TID, error) {
	tid, exact, err := parse(text, now)
	if err == nil && !exact && tid.Time().After(now.Add(maxSkew)) {
		return 0, fmt.Errorf("%s is in the future", Format(tid, now.Location()))
	}
	return tid, err
}

// ParseHorizon is like [Parse], for the time of a pack. It also accepts what scripts may have passed
// to earlier releases: a tid of fewer than 16 digits that starts with 0, and a local time that is
// repeated or skipped, of which it takes the earlier reading, because that keeps more history.
func ParseHorizon(text string, now time.Time) (storage.TID, error) {
	text = strings.TrimSpace(text)
	if m := regexp.MustCompile(`^0+(\d{1,5})[dD]$`).FindStringSubmatch(text); m != nil {
		return 0, fmt.Errorf("%s can be a number of days or a transaction id; write %sd, or all 16 digits of the id", text, m[1])
	}
	if tid, err := storage.ParseTID(strings.TrimPrefix(text, "0x")); err == nil && tid != 0 && text[0] == '0' {
		return tid, nil
	}
	tid, err := Parse(text, now)
	if irregular, ok := errors.AsType[*irregularError](err); ok {
		return min(storage.TIDFromTime(irregular.readings[0]), storage.TIDFromTime(irregular.readings[1])), nil
	}
	return tid, err
}

// Time returns a time that denotes exactly tid. That is a whole second if possible, so that a typed
// time is shown as it was typed.
func Time(tid storage.TID) time.Time {
	if whole := tid.Time().Round(time.Second); storage.TIDFromTime(whole) == tid {
		return whole
	}
	return tid.Time()
}

// Format returns the time of tid in zone, in a form for which [Parse] returns tid. It includes the
// nanoseconds, because a truncated time would select an earlier transaction.
func Format(tid storage.TID, zone *time.Location) string {
	t, layout := Time(tid).In(zone), time.DateTime
	if t.Nanosecond() != 0 {
		layout += ".000000000"
	}
	if _, offset := t.Zone(); offset == 0 || offset%60 != 0 { // a printed offset has no seconds
		return t.UTC().Format(layout) + " UTC"
	}
	return t.Format(layout + " -07:00")
}

// Describe returns tid with its time in zone, as commands report what a time resolved to.
func Describe(tid storage.TID, zone *time.Location) string {
	return fmt.Sprintf("%v (%s)", tid, Format(tid, zone))
}

// parseTID accepts 16 hex digits, or any number of them after 0x. Tids start with 0 until the year
// 2400, which distinguishes them from a compact timestamp. It also accepts the 18 decimal digits that
// the JSON output about an archive shows.
func parseTID(text string) (storage.TID, bool) {
	if tid, err := strconv.ParseUint(text, 10, 63); err == nil && len(text) == 18 && text[0] != '0' {
		return storage.TID(tid), true
	}
	digits, prefixed := strings.CutPrefix(strings.TrimPrefix(strings.ToUpper(text), "TID "), "0X")
	tid, err := strconv.ParseUint(digits, 16, 63)
	ok := err == nil && tid != 0 && storage.TID(tid) < storage.MaxTID && (prefixed || len(digits) == 16 && digits[0] == '0')
	return storage.TID(tid), ok
}

// parsePair parses a tid and its time, in either order. They must agree, or one of them was edited.
// Earlier releases truncated the time to the second.
func parsePair(id, when string, now time.Time) (storage.TID, error) {
	if _, ok := parseTID(when); ok {
		id, when = when, id
	}
	tid, ok := parseTID(id)
	if !ok {
		return 0, errSyntax
	}
	t, err := parseAbsolute(when, now)
	if err != nil {
		return 0, err
	}
	if t.Sub(tid.Time()).Abs() >= time.Second {
		return 0, fmt.Errorf("transaction id %v is from %s, not from %s; give only the id or only the time",
			tid, Format(tid, t.Location()), when)
	}
	return tid, nil
}

// parseRelative parses a duration as a time before now. It returns errSyntax if text is not a duration.
func parseRelative(text string, now time.Time) (time.Time, error) {
	if strings.EqualFold(text, "now") {
		return now, nil
	}
	d, err := units.ParseDuration(regexp.MustCompile(`^-|(?i) ago$`).ReplaceAllString(text, ""))
	if errors.Is(err, units.ErrAmbiguous) {
		return now, err
	}
	// As a time, 3ms is more likely a plural of minutes or months than milliseconds.
	if err != nil || strings.HasPrefix(text, "+") || regexp.MustCompile(`(?i)[\d. ][mnuµ]s`).MatchString(text) {
		return now, errSyntax
	}
	return now.Add(-d), nil
}

// parseAbsolute parses a date, a time of day or both, with an optional zone.
func parseAbsolute(text string, now time.Time) (time.Time, error) {
	for _, repozo := range []string{"-15", "-15-04", "-15-04-05"} {
		if t, err := time.Parse(time.DateOnly+repozo, text); err == nil {
			return t, nil
		}
	}
	text = strings.Replace(strings.ToUpper(text), " UTC", "Z", 1)
	var unknownZone error
	if now.Location() == time.Local {
		var local *time.Location
		if local, unknownZone = Local(); unknownZone == nil {
			now = now.In(local)
		}
	}
	clock, yesterday := strings.CutPrefix(text, "YESTERDAY ")
	for _, zone := range []string{"", "Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07"} {
		for _, layout := range []string{"", "T15:04", "T15:04:05", " 15:04", " 15:04:05"} {
			t, err := time.Parse(time.DateOnly+layout+zone, text)
			if err != nil && strings.HasPrefix(layout, " ") {
				if t, err = time.Parse(layout[1:]+zone, clock); err == nil {
					t = onDay(t, now, zone != "", yesterday)
				}
			}
			switch {
			case err != nil:
			case zone != "":
				return t, nil
			case unknownZone != nil:
				return now, unknownZone
			case layout == "": // a day has one beginning, even if its midnight is irregular
				return time.Date(t.Year(), t.Month(), t.Day(), 0, 0, 0, 0, now.Location()), nil
			default:
				return inZone(t, now.Location())
			}
		}
	}
	return now, errSyntax
}

// onDay moves the time of day t to the current or the previous date. That is the date in t's zone
// if zoned is set, and otherwise the local date.
func onDay(t, now time.Time, zoned, yesterday bool) time.Time {
	_, offset := t.Zone()
	zone := time.FixedZone("", offset)
	if zoned {
		now = now.In(zone)
	}
	year, month, day := now.Date()
	if yesterday {
		day--
	}
	return time.Date(year, month, day, t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), zone)
}

// inZone returns the one moment at which the clocks of zone show what wall shows in UTC.
func inZone(wall time.Time, zone *time.Location) (time.Time, error) {
	var readings, valid []time.Time
	for _, shift := range []time.Duration{-24 * time.Hour, 24 * time.Hour} {
		_, offset := wall.Add(shift).In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(time.FixedZone("", offset))
		readings = append(readings, t)
		if _, actual := t.In(zone).Zone(); actual == offset {
			valid = append(valid, t)
		}
	}
	if len(valid) == 1 || readings[0].Equal(readings[1]) {
		return append(valid, readings[0])[0], nil
	}
	problem := "is ambiguous: it occurs twice"
	if len(valid) == 0 {
		problem = "does not exist: it is skipped"
	}
	return wall, &irregularError{wall, problem, readings}
}

// irregularError reports a local time that a change of the zone's offset repeats or skips.
type irregularError struct {
	wall     time.Time
	problem  string
	readings []time.Time // with the offsets before and after the change
}

func (e *irregularError) Error() string {
	return fmt.Sprintf("local time %s %s when the clocks change; use %s or %s", e.wall.Format(time.DateTime), e.problem,
		e.readings[0].Format(time.RFC3339Nano), e.readings[1].Format(time.RFC3339Nano))
}
