// Predictions of which models the cluster can run. The node words the sentences.

import { signal } from '@preact/signals';
import { getJSON } from './api';
import { ResponseOrder } from './order';

export interface Estimate {
  model: string;
  summary: string;
  fits: boolean;
  installed: boolean;
  pull_on?: string;
  purpose?: string;
  slow?: boolean; // of an offer: every model would be too slow to use
}

export const offerRoute = '/admin/recommend/offer';

/** offer is the best model that a node without a useful one proposes, and quickOffer a smaller download. */
export const offer = signal<Estimate | undefined>(undefined);
export const quickOffer = signal<Estimate | undefined>(undefined);

/** A larger default model is not one that the node chose for lack of a better one. */
export const starterBytes = 300e6;

const reads = new ResponseOrder();

/** readOffer never throws: a key that may not administer gets no offer. */
export async function readOffer(defaultBytes: number): Promise<void> {
  const current = reads.begin();
  const first = defaultBytes < starterBytes ? await getJSON<{ offer?: Estimate; quick?: Estimate; slow?: boolean }>(offerRoute, { background: true }).catch(() => null) : null;
  if (!current()) return;
  offer.value = first?.offer && { ...first.offer, slow: first.slow };
  quickOffer.value = first?.quick;
}
