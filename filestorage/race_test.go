//go:build race

package filestorage_test

// raceEnabled is set under the race detector, which makes sync.Pool drop items at random.
const raceEnabled = true
