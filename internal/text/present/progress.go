package present

import (
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// Left returns the end of a progress line, such as ", about 5 min left", or "" if left is unknown.
func Left(left time.Duration) string {
	if left <= 0 {
		return ""
	}
	return ", about " + Duration(max(left, time.Second)) + " left"
}

// Resync returns how many percent of a resync are done, or -1 if that is unknown, and what it has
// copied. It prefers bytes, because transactions vary in size. Storages that do not report sizes
// count as 0 bytes.
func Resync(transactions, transactionsToDo, bytes, bytesToDo int64) (percent int, text string) {
	switch {
	case bytesToDo > 0, bytesToDo == 0 && transactionsToDo == 0 && bytes > 0:
		percent = int(100 * bytes / (bytes + bytesToDo))
		return percent, fmt.Sprintf("%d%% of %s copied", percent, plaintext.Size(bytes+bytesToDo))
	case transactionsToDo > 0:
		total := transactions + transactionsToDo
		percent = int(100 * transactions / total)
		return percent, fmt.Sprintf("%d%% of %s, %s copied", percent, Count(total, "transaction", "transactions"), plaintext.Size(bytes))
	case bytes > 0:
		return -1, plaintext.Size(bytes) + " copied"
	}
	return -1, Count(transactions, "transaction", "transactions") + " copied"
}

// Percent formats a fraction, rounded down.
func Percent(done float64) string { return fmt.Sprintf("%d%%", int(100*done)) }

// Task returns the title of a task with the estimates that are not 0, such as "indexing Data.fs: 40%,
// about 5 min left".
func Task(title string, done float64, left time.Duration) string {
	if done <= 0 {
		return title
	}
	return title + ": " + Percent(done) + Left(left)
}

// Coverage describes the fractions of a backend's log and blobs whose reads are checked, or returns "" if it is no file.
// It rounds down.
func Coverage(checked, blobs *float64) string {
	if checked == nil {
		return ""
	}
	text := fmt.Sprintf("%d%% of the data file", int(*checked*100))
	if blobs == nil {
		return text + ", blobs not counted yet"
	}
	return text + fmt.Sprintf(", %d%% of the blobs", int(*blobs*100))
}
