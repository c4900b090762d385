package member

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// etcdLogger passes etcd's errors to the server's log, each message at most once per minute. Those that end
// the process go to standard error, where the supervisor looks for the cause.
func (p *process) etcdLogger() *zap.Logger {
	encoder := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "message", ConsoleSeparator: " "})
	isError := zap.LevelEnablerFunc(func(l zapcore.Level) bool { return l == zap.ErrorLevel })
	return zap.New(zapcore.NewTee(
		zapcore.NewSamplerWithOptions(zapcore.NewCore(encoder, zapcore.AddSync(errorLog{p}), isError), time.Minute, 1, 0),
		zapcore.NewCore(encoder, os.Stderr, zap.DPanicLevel),
	))
}

// errorLog receives one entry per write.
type errorLog struct{ p *process }

func (l errorLog) Write(entry []byte) (int, error) {
	// These are no faults: an abandoned request, a failed start that the caller handles, and two steps of a join.
	routine := []string{"context canceled", "bootstrap failed", "learner is not ready", "missing term information"}
	message := strings.TrimSpace(string(entry))
	if !l.p.stopping.Load() && !slices.ContainsFunc(routine, func(s string) bool { return strings.Contains(message, s) }) {
		l.p.log("etcd reports an error", "err", fmt.Sprintf("%.1000s", message))
	}
	return len(entry), nil
}
