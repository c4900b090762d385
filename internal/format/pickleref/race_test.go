//go:build race

package pickleref

// raceEnabled is set under the race detector, with which growing a buffer allocates it twice.
const raceEnabled = true
