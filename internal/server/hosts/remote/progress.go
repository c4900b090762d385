package remote

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// waitLine returns the heartbeat of a handshake that makes progress with task, which may be the zero value.
func waitLine(task progress.Estimate) string {
	if task.Title == "" {
		return "wait"
	}
	title := plaintext.Line(task.Title)
	return fmt.Sprintf("wait %.5f %s", task.Done, title[:min(len(title), maxReason)])
}

// parseTask returns the task in the rest of a waitLine from the host at address. title is empty if there is none.
func parseTask(rest, address string) (title string, done float64) {
	number, title, _ := strings.Cut(rest, " ")
	done, err := strconv.ParseFloat(number, 64)
	if err != nil || title == "" {
		return "", 0
	}
	return plaintext.Line(title) + " at " + address, done
}
