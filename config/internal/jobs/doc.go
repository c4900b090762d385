// Package jobs has what runs in the background for an opened configuration: backups, the watch of the state
// directory, and the packs of a temporary storage. It knows no configuration syntax.
package jobs
