//go:build !race

package pickleref

const raceEnabled = false
