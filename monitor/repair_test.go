package monitor_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/monitor"
)

func TestRepairsAlertOnceAnHour(t *testing.T) {
	t.Parallel()
	b := raidstorage.BackendStatus{Name: "first", State: raidstorage.StateInSync, Counters: raidstorage.Counters{ChecksumErrors: 1}}
	alerts := make(map[string]bool)
	for minute := range int64(90) {
		b.History = append(b.History, raidstorage.Event{Kind: raidstorage.EventRepair, Time: time.Unix(60*minute, 0), Reason: "/disk/Data.fs"})
		value, text := monitor.RepairAlert(raidstorage.Status{Backends: []raidstorage.BackendStatus{b}}, "first")
		if alerts[value] = true; text != "backend first was repaired: /disk/Data.fs; check the disk" {
			t.Fatalf("the alert is %q", text)
		}
	}
	if len(alerts) != 2 {
		t.Errorf("%d alerts in 90 minutes, want 2", len(alerts))
	}
}
