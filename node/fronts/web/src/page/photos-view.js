// The pictures and videos of all stored folders, the newest first.

export function reloadPhotos() {
  return Promise.resolve();
}
