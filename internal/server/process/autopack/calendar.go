package autopack

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Calendar is a time of day on some days of the week, in a time zone. The zero value is no schedule.
type Calendar struct {
	days [7]bool // by time.Weekday
	at   time.Duration
	zone *time.Location
	text string
}

// ParseCalendar parses "DAYS TIME ZONE", as in "mon-fri,sun 03:00 Europe/Berlin". DAYS may be "daily",
// and TIME may have seconds. The zone is required, so that all hosts of a cluster agree on the time.
func ParseCalendar(text string) (Calendar, error) {
	words := strings.Fields(strings.ReplaceAll(text, ", ", ","))
	if len(words) != 3 {
		return Calendar{}, errors.New("expected days, a time and a time zone, as in: sun 03:00 Europe/Berlin")
	}
	words[0] = strings.ToLower(words[0])
	c := Calendar{text: strings.Join(words, " ")}
	for span := range strings.SplitSeq(words[0], ",") {
		if span == "daily" {
			span = "sun-sat"
		}
		from, through, isRange := strings.Cut(span, "-")
		if !isRange {
			through = from
		}
		first, last := weekday(from), weekday(through)
		if first < 0 || last < 0 {
			return Calendar{}, fmt.Errorf("%.40q is not a day; write daily, or days such as sun, sat,sun or mon-fri", span)
		}
		for i := range (last-first+7)%7 + 1 {
			c.days[(first+i)%7] = true
		}
	}
	at, err := time.Parse("15:04", words[1])
	if err != nil {
		at, err = time.Parse(time.TimeOnly, words[1])
	}
	if err != nil {
		return Calendar{}, fmt.Errorf("%.40q is not a time of day from 00:00 to 23:59", words[1])
	}
	c.at = timeOfDay(at)
	if c.zone, err = time.LoadLocation(words[2]); err != nil || c.zone == time.Local {
		return Calendar{}, fmt.Errorf("%.40q is not a time zone; write UTC, or a name such as Europe/Berlin", words[2])
	}
	return c, nil
}

// weekday returns the number of the day with this full or three-letter name, or -1.
func weekday(name string) int {
	for day := range 7 {
		if full := strings.ToLower(time.Weekday(day).String()); name == full || name == full[:3] {
			return day
		}
	}
	return -1
}

func timeOfDay(t time.Time) time.Duration {
	return time.Duration(t.Hour()*3600+t.Minute()*60+t.Second()) * time.Second
}

// String returns the text that [ParseCalendar] parses, or "" for the zero value.
func (c Calendar) String() string { return c.text }

// Equal reports whether c and other were parsed from equivalent text.
func (c Calendar) Equal(other Calendar) bool { return c.text == other.text }

// Next returns the first scheduled time after t. A time that daylight saving skips is moved forward by
// the skipped amount, and a time that it repeats counts once. c must not be the zero value.
func (c Calendar) Next(t time.Time) time.Time {
	for days := -1; ; days++ {
		if at, ok := c.on(t, days); ok && at.After(t) {
			return at
		}
	}
}

// latest returns the last scheduled time that is not after t.
func (c Calendar) latest(t time.Time) time.Time {
	for days := 0; ; days-- {
		if at, ok := c.on(t, days); ok && !at.After(t) {
			return at
		}
	}
}

// on returns the time of day on the date that is days after t, and whether that date is scheduled.
func (c Calendar) on(t time.Time, days int) (time.Time, bool) {
	year, month, day := t.In(c.zone).Date()
	reading := time.Date(year, month, day+days, 0, 0, 0, 0, time.UTC).Add(c.at)
	at := time.Date(year, month, day+days, 0, 0, int(c.at.Seconds()), 0, c.zone)
	// In some zones, time.Date moves a skipped time backward.
	if _, offset := at.Zone(); at.Unix()+int64(offset) < reading.Unix() {
		at = reading.Add(-time.Duration(offset) * time.Second)
	}
	return at.UTC(), c.days[reading.Weekday()]
}
