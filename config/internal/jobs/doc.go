// Package jobs has what runs in the background for an opened configuration: backups, the watch of the state
// directory, the packs of a temporary storage, and the writing of the log. It knows no configuration syntax.
package jobs
