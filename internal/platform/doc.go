// Package platform is the layer between tandem and Linux, macOS and Windows: files, locks,
// memory, child processes and sockets. No other package tests for an operating system, except
// for the shared-memory and RDMA transfers of xfer, which exist only on Linux.
package platform
