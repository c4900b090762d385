// Package jobs has what runs in the background for an opened configuration: the watch of the state
// directory, and the packs of a temporary storage. It knows no configuration syntax.
//
// It is tested through opened configurations, in the tests of config and cmd/zeoraid.
package jobs
