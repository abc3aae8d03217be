import { expect, it } from 'vitest';
import { ResponseOrder } from '../src/lib/order';
import { ActionQueue } from '../src/lib/queue';

it('discards a response only after a later one was applied, or a write', () => {
  const order = new ResponseOrder();
  const [first, second, third, fourth] = [order.begin(), order.begin(), order.begin(), order.begin()];
  expect([first(), third(), second()]).toEqual([true, true, false]);
  order.discardPending();
  expect([fourth(), order.begin()()]).toEqual([false, true]);
});

it('runs actions in order, ignores a repeat and survives a failure', async () => {
  const queue = new ActionQueue();
  const ran: string[] = [];
  const failed = queue.run('evict', () => Promise.reject(new Error('refused')));
  const rest = ['pin', 'pin', 'unpin', 'pin'].map((name) => queue.run(name, async () => void ran.push(name)));
  await expect(failed).rejects.toThrow('refused');
  await Promise.all(rest);
  expect(ran).toEqual(['pin', 'unpin', 'pin']);
  expect(queue.pending.value).toBe('');
});
