import { afterEach, expect, it, vi } from 'vitest';
import { offer, readOffer } from '../src/lib/recommend';
import { eventually } from './eventually';

afterEach(() => vi.unstubAllGlobals());

it('discards an offer that arrives after the node has withdrawn it', async () => {
  const pending: ((response: Response) => void)[] = [];
  vi.stubGlobal('fetch', () => new Promise<Response>((resolve) => pending.push(resolve)));
  const beforePull = readOffer(1);
  const afterPull = readOffer(1);
  await eventually(() => expect(pending).toHaveLength(2));
  pending[1]!(Response.json({}));
  await afterPull;
  pending[0]!(Response.json({ offer: { model: 'pulled' } }));
  await beforePull;
  expect(offer.value).toBeUndefined();

  const later = readOffer(1);
  await eventually(() => expect(pending).toHaveLength(3));
  pending[2]!(Response.json({ offer: { model: 'next' } }));
  await later;
  expect(offer.value?.model).toBe('next');
});
