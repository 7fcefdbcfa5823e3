// The browser globals that the console reads when it loads.

export const storage = new Map();

const globals = {
  document: { getElementById: () => ({}) },
  navigator: { languages: ['lt-LT', 'en'] },
  sessionStorage: {
    getItem: key => storage.get(key) ?? null,
    setItem: (key, value) => storage.set(key, value),
    removeItem: key => storage.delete(key),
  },
};

for (const [name, value] of Object.entries(globals)) {
  Object.defineProperty(globalThis, name, { value });
}
