package autopack_test

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
)

func TestCalendarTimes(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, calendar, times string }{ // the first time is the start
		{"weekly", "Sunday 03:00 UTC", "2026-01-04T03:00 2026-01-11T03:00 2026-01-18T03:00"},
		{"range across the weekend", "fri-mon, wed 23:30 UTC", "2026-01-04T00:00 2026-01-04T23:30 2026-01-05T23:30 2026-01-07T23:30 2026-01-09T23:30"},
		{"local weekday", "mon 01:00 Asia/Tokyo", "2026-01-01T00:00 2026-01-04T16:00"},
		{"skipped time, east", "daily 02:30 Europe/Berlin", "2026-03-28T00:00 2026-03-28T01:30 2026-03-29T01:30 2026-03-30T00:30"},
		{"skipped time, west", "daily 02:30 America/New_York", "2026-03-07T00:00 2026-03-07T07:30 2026-03-08T07:30 2026-03-09T06:30"},
		{"skipped midnight", "sun 00:00 America/Santiago", "2026-09-01T00:00 2026-09-06T04:00 2026-09-13T03:00"},
		{"repeated time", "daily 01:30 America/New_York", "2026-11-01T00:00 2026-11-01T05:30 2026-11-02T06:30"},
	} {
		calendar, err := autopack.ParseCalendar(c.calendar)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		const layout = "2006-01-02T15:04"
		times := strings.Fields(c.times)
		for i, want := range times[1:] {
			from, _ := time.Parse(layout, times[i])
			if got := calendar.Next(from).Format(layout); got != want {
				t.Errorf("%s: after %s comes %s, want %s", c.name, times[i], got, want)
			}
		}
	}
}

func TestInvalidCalendars(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"": "expected days", "0 3 * * 0": "expected days", "sun 03:00": "time zone", "son 03:00 UTC": `"son" is not a day`, "mon- 03:00 UTC": "not a day",
		"sun 24:00 UTC": "not a time of day", "sun 03:00 Local": "not a time zone", "sun 03:00 Europe/Berln": "not a time zone",
	} {
		if _, err := autopack.ParseCalendar(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
