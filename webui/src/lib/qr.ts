import { encode } from 'uqr';

/** qr returns the modules of a QR code, row by row; null if it would be too dense to scan from the screen. */
export function qr(text: string, mask = -1): boolean[][] | null {
  try {
    return encode([...new TextEncoder().encode(text)], { ecc: 'M', border: 0, maxVersion: 10, maskPattern: mask }).data;
  } catch (err) {
    if (err instanceof RangeError) return null;
    throw err;
  }
}
