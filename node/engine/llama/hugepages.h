// Transparent huge pages for what the CPU reads in every step. Decode streams through more
// memory than the TLB covers, and a miss is especially slow in a virtual machine.
// Both functions are best effort, and do nothing where huge pages are disabled.
#ifndef TANDEM_HUGEPAGES_H
#define TANDEM_HUGEPAGES_H

struct llama_model;

// use_huge_buffers applies to the KV caches and compute buffers allocated after it. It is
// called once.
void use_huge_buffers();

// use_huge_weights applies to the mapped weights of a model that has layers on the CPU. They
// stay in the page cache, shared and evictable.
void use_huge_weights(const llama_model * model);

#endif
