package progress_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/progress"
)

func TestARelayedTaskIsExtrapolatedFromItsFirstReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var board progress.Board
		var relay progress.Relay
		ctx := progress.WithBoard(t.Context(), &board)
		relay.Show(ctx, "loading", 0.9)
		relay.Show(ctx, "indexing", 0.5) // as after an index that covers half of the file
		time.Sleep(time.Minute)
		relay.Show(ctx, "indexing", 0.625)
		if all := board.Estimates(); len(all) != 1 || all[0].Title != "indexing" || all[0].Done != 0.625 || all[0].Left != 3*time.Minute {
			t.Errorf("%+v", all)
		}
		if relay.End(); len(board.Estimates()) != 0 {
			t.Error("the task remains")
		}
	})
}
