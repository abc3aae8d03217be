package kvcache

import "time"

func (k *Cache) RecordDiskRead(bytes int64, took time.Duration) { k.disk.read(bytes, took) }
