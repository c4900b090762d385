// Package pointintime parses the ways in which an operator names a moment in a database's history.
//
// A moment is represented as a tid, which need not be that of a transaction. The state at that
// moment consists of the transactions whose tids are not later.
package pointintime

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Syntax summarizes the accepted forms, for help texts and errors.
const Syntax = `10:42, "2026-03-31 10:42", 2026-03-31T10:42:00Z, "15m ago" or a transaction id`

// maxSkew is how far the caller's clock may lag behind the clock that a time was read from.
const maxSkew = time.Minute

// Parse returns the nonzero tid that text denotes. The location of now is the local time zone. The
// forms are:
//
//	040c5ea0b1d2e3f4, 0x40c5ea0b1d2e3f4    a tid
//	2026-03-31T10:42:00Z                   RFC 3339; seconds and their fraction are optional
//	2026-03-31 10:42, 2026-03-31           local time, unless an offset or "UTC" follows
//	10:42, 10:42:07, yesterday 10:42       likewise, on the current or the previous day
//	15m ago, 2 days ago, -1h30m, 15m, now  relative to now
//
// Parse rejects a local time that a change of the zone's offset repeats or skips.
func Parse(text string, now time.Time) (storage.TID, error) {
	text = strings.ToUpper(strings.Join(strings.Fields(text), " "))
	if tid, ok := parseTID(text); ok {
		return tid, nil
	}
	t, ok := parseRelative(text, now)
	if !ok {
		var err error
		if t, err = parseAbsolute(text, now); err != nil {
			return 0, err
		}
	}
	tid := storage.TIDFromTime(t)
	if tid == 0 || tid >= storage.MaxGivenTID {
		return 0, fmt.Errorf("the year %d is outside the range of transaction ids", t.Year())
	}
	return tid, nil
}

// ParsePast is like [Parse], but also rejects a time in the future, such as 23:50 typed after
// midnight, which would silently select the current state. It accepts any tid.
func ParsePast(text string, now time.Time) (storage.TID, error) {
	tid, err := Parse(text, now)
	if _, isTID := parseTID(strings.ToUpper(strings.TrimSpace(text))); err == nil && !isTID && tid.Time().After(now.Add(maxSkew)) {
		return 0, fmt.Errorf("%s is in the future", Format(tid, now.Location()))
	}
	return tid, err
}

// ParseHorizon is like [Parse], for the time of a pack. It also accepts what scripts may have passed
// to earlier releases: a tid of fewer than 16 digits that starts with 0, and a local time that is
// repeated or skipped, of which it takes the earlier reading, because that keeps more history.
func ParseHorizon(text string, now time.Time) (storage.TID, error) {
	text = strings.TrimSpace(text)
	if tid, err := storage.ParseTID(strings.TrimPrefix(text, "0x")); err == nil && tid != 0 && text[0] == '0' {
		return tid, nil
	}
	tid, err := Parse(text, now)
	if irregular, ok := errors.AsType[*irregularError](err); ok {
		return min(storage.TIDFromTime(irregular.readings[0]), storage.TIDFromTime(irregular.readings[1])), nil
	}
	return tid, err
}

// Format returns the time of tid in zone, to the second and in a form that [Parse] accepts.
func Format(tid storage.TID, zone *time.Location) string {
	t := tid.Time().In(zone)
	if _, offset := t.Zone(); offset == 0 {
		return t.Format(time.DateTime) + " UTC"
	}
	return t.Format(time.DateTime + " -07:00")
}

// Describe returns tid with its time in zone, as commands report what a time resolved to.
func Describe(tid storage.TID, zone *time.Location) string {
	return fmt.Sprintf("%v (%s)", tid, Format(tid, zone))
}

// parseTID accepts 16 hex digits, or any number of them after 0x. Tids start with 0 until the year
// 2400, which distinguishes them from a compact timestamp.
func parseTID(text string) (storage.TID, bool) {
	digits, prefixed := strings.CutPrefix(text, "0X")
	tid, err := strconv.ParseUint(digits, 16, 63)
	ok := err == nil && tid != 0 && storage.TID(tid) < storage.MaxTID && (prefixed || len(digits) == 16 && digits[0] == '0')
	return storage.TID(tid), ok
}

// parseRelative parses a sequence of numbers with units as a time before now.
func parseRelative(text string, now time.Time) (time.Time, bool) {
	if text == "NOW" {
		return now, true
	}
	const day = 24 * time.Hour
	units := map[string]time.Duration{
		"S": time.Second, "SEC": time.Second, "SECOND": time.Second, "M": time.Minute, "MIN": time.Minute, "MINUTE": time.Minute,
		"H": time.Hour, "HOUR": time.Hour, "D": day, "DAY": day, "W": 7 * day, "WEEK": 7 * day,
	}
	term := regexp.MustCompile(`^(\d+(?:\.\d+)?) ?([SMHDW]|[A-Z]{3,}?)S?(?: |$|(\d.*))`)
	var total float64
	for rest := strings.TrimSuffix(strings.TrimPrefix(text, "-"), " AGO"); ; {
		m := term.FindStringSubmatch(rest)
		if m == nil || units[m[2]] == 0 || strings.HasPrefix(rest[len(m[1]):], "MS") {
			return now, false
		}
		n, _ := strconv.ParseFloat(m[1], 64) // an overflow yields infinity
		total += n * float64(units[m[2]])
		if rest = m[3] + rest[len(m[0]):]; rest == "" {
			return now.Add(-time.Duration(total)), total < math.MaxInt64
		}
	}
}

// parseAbsolute parses a date, a time of day or both, with an optional zone.
func parseAbsolute(text string, now time.Time) (time.Time, error) {
	text = strings.Replace(text, " UTC", "Z", 1)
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
			case layout == "": // a day has one beginning, even if its midnight is irregular
				return time.Date(t.Year(), t.Month(), t.Day(), 0, 0, 0, 0, now.Location()), nil
			default:
				return inZone(t, now.Location())
			}
		}
	}
	return now, errors.New("expected a time such as " + Syntax)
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
