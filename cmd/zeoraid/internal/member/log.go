package member

import (
	"fmt"
	"os"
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
	// etcd also counts its own shutdown, and a request that its client has abandoned, as errors.
	if text := strings.TrimSpace(string(entry)); !l.p.stopping.Load() && !strings.Contains(text, "context canceled") {
		l.p.log("etcd reports an error", "err", fmt.Sprintf("%.1000s", text))
	}
	return len(entry), nil
}
