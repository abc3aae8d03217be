import { expect, it } from 'vitest';
import { callInWords } from '../src/lib/audit';

const id = '0123456789abcdef0123456789abcdef';
const words = (key: string, from: string, route: string, status: number) => callInWords({ key, from, route, status }, (node) => (node === id ? 'attic' : node));

it('says who did what, without routes or ids', () => {
  expect(words('made', '127.0.0.1', `/admin/nodes/${id}/admin/cluster/pause`, 200)).toBe('The generated key paused or resumed a machine (attic)');
  expect(words('laptop', '10.0.0.7', '/api/delete', 403)).toBe('The key laptop at 10.0.0.7 was not allowed to delete a model');
  expect(words('', '::1', '/admin/kv/evict', 404)).toBe('A client could not change the prefix cache');
  expect(words('', '', '/admin/tomorrow', 200)).toBe('A client called /admin/tomorrow');
});
