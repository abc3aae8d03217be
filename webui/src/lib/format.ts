// Numbers for people. Every function takes the unit in its name. The CLI's are in internal/units.

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });

const fixed = (n: number, decimals: number): string => (Math.round(n * 10 ** decimals) / 10 ** decimals).toFixed(decimals);

export function count(n: number): string {
  return whole.format(n);
}

export function plural(n: number, one: string, many = one + 's'): string {
  return `${count(n)} ${n === 1 ? one : many}`;
}

/** listOf joins names as in "a, b and c". */
export function listOf(names: string[]): string {
  return new Intl.ListFormat('en-GB').format(names);
}

export function bytes(n: number): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  while (n >= 1024 && unit < units.length - 1) {
    n /= 1024;
    unit++;
  }
  return `${fixed(Math.max(0, n), unit === 0 || n >= 9.95 ? 0 : 1)} ${units[unit]}`;
}

export function linkRate(bytesPerSecond: number): string {
  const mbit = (bytesPerSecond * 8) / 1e6;
  return mbit < 999.5 ? `${fixed(mbit, 0)} Mbit/s` : `${fixed(mbit / 1000, 1)} Gbit/s`;
}

export function milliseconds(ms: number): string {
  if (ms < 999.5) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 9950) return `${fixed(ms / 1000, 2)} s`;
  return seconds(ms / 1000);
}

export function seconds(s: number): string {
  if (s < 59.95) return `${fixed(s, 1)} s`;
  s = Math.max(s, 60);
  if (s < 3600) return `${Math.floor(s / 60)} min ${Math.floor(s % 60)} s`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
}

/** age is a time since when, for which parts of a second mean nothing. */
export function age(s: number): string {
  return s < 59.5 ? `${Math.round(s)} s` : seconds(s);
}

export function rate(perSecond: number): string {
  return perSecond >= 99.5 ? count(perSecond) : fixed(perSecond, 1);
}

/** timeOfDay takes milliseconds since 1970. */
export function timeOfDay(ms: number): string {
  return ms > 0 ? new Date(ms).toLocaleTimeString('en-GB') : '';
}

/** keyName is what people see of a key's name. The key that a node generates is stored as "made". */
export function keyName(name: string): string {
  return name === 'made' ? 'generated' : name;
}
