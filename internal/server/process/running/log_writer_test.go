package running_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
)

// hungLog blocks writes until resume is closed.
type hungLog struct {
	resume chan struct{}
	text   strings.Builder
}

func (l *hungLog) Write(p []byte) (int, error) {
	<-l.resume
	return l.text.Write(p)
}

func TestLogThatHangsDelaysOneMessageAndKeepsABoundedBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to := &hungLog{resume: make(chan struct{})}
		logger, output, err := running.OpenLog(config.Log{}, nil, to, to)
		if err != nil {
			t.Fatal(err)
		}
		defer output.Close()
		began := time.Now()
		logger.Warn("first")
		logger.Warn("second")
		for range 100 {
			logger.Warn(strings.Repeat("x", 100<<10))
		}
		if took := time.Since(began); took != time.Second {
			t.Errorf("logging took %v", took)
		}
		close(to.resume)
		synctest.Wait()
		logger.Warn("last") // synchronous again
		lines := strings.Split(strings.TrimSpace(to.text.String()), "\n")
		if !strings.HasSuffix(lines[0], "first") || !strings.HasSuffix(lines[1], "second") || !strings.HasSuffix(lines[len(lines)-1], "last") || to.text.Len() > 5<<20 {
			t.Errorf("the log has %d lines and %d bytes, and ends with %.80q", len(lines), to.text.Len(), lines[len(lines)-1])
		}
	})
}
