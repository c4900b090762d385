package admin

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestTheGrowthFileIsBoundedAndSurvivesFaults(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "growth")
	start := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	now, log := start, &growthLog{Path: path}
	var samples []sizeSample
	for hour := range int64(3 * 365 * 24) {
		now = start.Add(time.Duration(hour) * time.Hour)
		samples = append(samples, sizeSample{now, 1000 * hour})
	}
	log.Add(samples...)
	reopen := func() []sizeSample {
		t.Helper()
		other := &growthLog{Path: path}
		if err := other.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		return other.Samples(now)
	}
	if err := log.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	got := reopen()
	if grown, over := sizeChange(got, 7*24*time.Hour); len(got) != maxSizeSamples || now.Sub(got[0].Time) < 2*365*24*time.Hour || grown != 168_000 || over != 168*time.Hour {
		t.Fatalf("%d samples from %v; %d bytes in %v", len(got), got[0].Time, grown, over)
	}

	// A file that cannot be written keeps its contents, and gets the missed samples later.
	if err := os.Mkdir(path+".tmp", 0o700); err != nil {
		t.Fatal(err)
	}
	now = now.Add(time.Hour)
	log.Add(sizeSample{now, 1})
	if err := log.Sync(t.Context()); err == nil || len(reopen()) != maxSizeSamples {
		t.Errorf("a failed write: %v, %d samples", err, len(reopen()))
	}
	if err := os.Remove(path + ".tmp"); err != nil {
		t.Fatal(err)
	}
	log.Add(sizeSample{now.AddDate(50, 0, 0), 2}) // a wrong clock
	if err := log.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got = reopen(); len(got) != maxSizeSamples-1 || got[len(got)-1].Bytes != 1 || log.Due(now) || !log.Due(now.Add(time.Hour)) {
		t.Errorf("%d samples, the last is %v", len(got), got[len(got)-1])
	}

	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	file[12] ^= 1 // a digit of the first size
	if err := os.WriteFile(path, append(file, "\x00\xff garbage"...), 0o600); err != nil {
		t.Fatal(err)
	}
	if after := reopen(); len(after) != len(got)-1 || after[0] != got[1] {
		t.Errorf("after damage: %d samples from %v, want %d from %v", len(after), after[0], len(got)-1, got[1])
	}
}

func TestTheTrendIgnoresAWeeklyPack(t *testing.T) {
	t.Parallel()
	var log growthLog
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for hour := range int64(6 * 168) { // 24,000 bytes a day remain, and a pack removes the rest
		trend := sizeTrend(log.Add(sizeSample{start.Add(time.Duration(hour) * time.Hour), 1000*hour + 2000*(hour%168)}))
		if hour < 2*168 && trend != 0 || hour > 4*168 && (trend < 20_000 || trend > 30_000) {
			t.Fatalf("after %d hours: %.0f bytes a day", hour, trend)
		}
	}
}
