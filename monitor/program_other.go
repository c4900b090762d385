//go:build !unix

package monitor

import (
	"context"
	"os/exec"
)

func command(ctx context.Context, program string, args []string) *exec.Cmd {
	return exec.CommandContext(ctx, program, args...)
}

func execError(error, string) error { return nil }

func killProcessGroup(*exec.Cmd) {}
