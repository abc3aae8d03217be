import { vi } from 'vitest';

// vitest gives up after a second, which a busy machine can exceed.
export const eventually = (check: () => unknown): Promise<unknown> => vi.waitFor(check, { timeout: 60_000 });
