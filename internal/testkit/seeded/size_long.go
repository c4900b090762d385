//go:build long

package seeded

const longRun = true
